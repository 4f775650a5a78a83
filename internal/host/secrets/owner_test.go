// SPDX-License-Identifier: Apache-2.0

package secrets

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
)

func TestUnitUserOwnsFilesOnlyIfItOpensThem(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	const nobody, previous = 65534, 4711
	systemd := systemdtest.Start(t)
	f := changes{useUnit}.newFixture(t)
	f.Root = "/"
	writeFile(t, f.file("psk"), "old")
	must.OK(t, os.Chown(f.file("psk"), previous, previous))
	credentials := []struct{ Name, Source string }{{"psk", f.file("psk")}}
	for name, tc := range map[string]struct {
		unit systemdtest.Properties
		want int
	}{
		"user":              {systemdtest.Properties{"User": "nobody"}, nobody},
		"dynamic user":      {systemdtest.Properties{"User": "nobody", "DynamicUser": true}, 0},
		"credential":        {systemdtest.Properties{"User": "nobody", "LoadCredential": credentials}, 0},
		"root with a group": {systemdtest.Properties{"Group": "nogroup"}, 0},
		"missing unit":      {systemdtest.Properties{"LoadState": "not-found"}, previous},
	} {
		systemd.SetUnit(f.secret.Service.Unit, tc.unit)
		if got := f.defaultOwner(t.Context(), f.secret); got.UID != tc.want || got.GID != tc.want {
			t.Errorf("%s: the owner is %d:%d, want %d", name, got.UID, got.GID, tc.want)
		}
	}
	f.secret.Service.Unit = ""
	if got := f.defaultOwner(t.Context(), f.secret); got.UID != 0 {
		t.Errorf("without a unit, the owner is %d", got.UID)
	}
}

func TestAccessIsCheckedOnlyIfUnitUserOpensFiles(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	systemd := systemdtest.Start(t)
	f := newFixture(t)
	f.Root = "/"
	writeFile(t, f.file("psk"), "old")
	must.OK(t, os.Chmod(f.file("psk"), 0o600))
	web := config.SecretService{Unit: "web.service"}
	nobody := systemdtest.Properties{"User": "nobody"}
	credentials := []struct{ Name, Source string }{{"psk", f.file("psk")}}
	for name, tc := range map[string]struct {
		service config.SecretService
		unit    systemdtest.Properties
		want    string
	}{
		"owner":          {web, nil, "<nil>"},
		"other user":     {web, nobody, "web.service cannot read the files"},
		"unknown user":   {web, systemdtest.Properties{"User": "no-such-user"}, "cannot check whether"},
		"credential":     {web, systemdtest.Properties{"User": "nobody", "LoadCredential": credentials}, "<nil>"},
		"privileged":     {web, systemdtest.Properties{"User": "nobody", "PermissionsStartOnly": true}, "<nil>"},
		"missing unit":   {web, systemdtest.Properties{"LoadState": "not-found"}, "<nil>"},
		"reload command": {config.SecretService{Unit: web.Unit, Reload: []string{"/bin/true"}}, nobody, "<nil>"},
		"no unit":        {config.SecretService{}, nobody, "<nil>"},
	} {
		f.secret.Service = tc.service
		systemd.SetUnit(web.Unit, tc.unit)
		if err := f.checkServiceAccess(t.Context(), secretValue{Secret: f.secret}); !strings.HasPrefix(fmt.Sprint(err), tc.want) {
			t.Errorf("%s: got the error %v, want %s", name, err, tc.want)
		}
	}
}
