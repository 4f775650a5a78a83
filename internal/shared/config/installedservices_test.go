// SPDX-License-Identifier: Apache-2.0

package config

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestInstalledServicesHaveTheirProfilesActions(t *testing.T) {
	root := t.TempDir()
	units := filepath.Join(root, "etc/systemd/system")
	must.OK(t, os.MkdirAll(units, 0o755))
	for _, unit := range []string{"dovecot.service", "slapd.service", "redis-server.service", "shop.service"} {
		must.OK(t, os.WriteFile(filepath.Join(units, unit), []byte("[Service]\n"), 0o644))
	}
	services := InstalledServices(root, "/etc/nginx/omen")
	if len(services) != 3 || services["dovecot"].Action != ActionReload || services["slapd"].Action != ActionRestart {
		t.Errorf("got %+v", services)
	}
	if got := services["redis"].Reload; !slices.Equal(got, []string{agentPath(), "reload-redis", "redis-server.service", "/etc/nginx/omen"}) {
		t.Errorf("Redis reloads with %q", got)
	}
}

// The root of a real host is "/", which also ends in a slash.
func TestInstalledServicesAcceptRootWithTrailingSlash(t *testing.T) {
	root := t.TempDir()
	must.OK(t, os.MkdirAll(filepath.Join(root, "etc/postgresql/15/main"), 0o755))
	must.OK(t, os.MkdirAll(filepath.Join(root, "etc/systemd/system"), 0o755))
	must.OK(t, os.WriteFile(filepath.Join(root, "etc/systemd/system/postgresql@.service"), []byte("[Service]\n"), 0o644))
	if got := InstalledServices(root+"/", "")["postgresql"].Unit; got != "postgresql@15-main.service" {
		t.Errorf("got the unit %q", got)
	}
}
