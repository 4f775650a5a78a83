// SPDX-License-Identifier: Apache-2.0

package install

import (
	"crypto/x509"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// TestInstallIntoDirectoryScannedByHAProxy uses a real HAProxy that loads every file in a
// directory, which already holds another site's certificate. HAProxy must accept the installed
// files, and the installer must reject formats that HAProxy could not load.
func TestInstallIntoDirectoryScannedByHAProxy(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	s := newSandbox(t, "www", x509.ExtKeyUsageServerAuth)
	const dir = "/etc/haproxy/certs"
	nstest.Mount(t, "tmpfs", "/etc/haproxy", "tmpfs", 0, "mode=0755")
	s.mkdir(dir, 0o755)
	s.installer.Set.Folder = dir
	other := s.newItem()
	s.write(dir+"/old.example.pem", string(other.Key)+string(other.Chain))
	s.write("/etc/haproxy/haproxy.cfg", "defaults\n mode http\n timeout connect 1s\n timeout client 1s\n timeout server 1s\n"+
		"frontend web\n bind 127.0.0.1:23443 ssl crt "+dir+"/\n")
	for name, tc := range map[string]struct {
		files Files
		hint  string
	}{
		"nothing":   {Files{}, `combined = "www.pem"`},
		"a CA":      {Files{Combined: "www.pem", CA: "roots.pem"}, "remove roots.pem"},
		"two files": {Files{Certificate: "www.pem", Key: "www.key"}, `directory = "/etc/haproxy/omen"`},
	} {
		item := s.newItem()
		item.Files = tc.files
		if err := s.renew(item); err == nil || !strings.Contains(err.Error(), "HAProxy reads every file") || !strings.Contains(errhint.Of(err), tc.hint) {
			t.Errorf("%s: %v, hint %q", name, err, errhint.Of(err))
		}
		s.checkHAProxyConfig("refused: " + name)
	}
	for name, prepare := range map[string]func(Item) Item{"file": func(i Item) Item { return i }, "sealed": withSealedKey} {
		item := prepare(s.newItem())
		item.Files = Files{Combined: "www.pem"}
		must.OK(t, s.renew(item))
		s.checkHAProxyConfig(name)
		if damage := must.Get(s.installer.Current())(t).Damage; len(damage) > 0 {
			t.Errorf("%s: %v", name, damage)
		}
		dir, err := safefs.Open("/", dir)
		must.OK(t, err)
		if names, err := dir.Names(); err != nil || !slices.Equal(names, []string{"old.example.pem", "www.pem"}) {
			t.Errorf("%s: %v, %v", name, names, err)
		}
		must.OK(t, dir.Close())
	}
}

// checkHAProxyConfig runs "haproxy -c", which loads the configuration and every certificate.
func (s *sandbox) checkHAProxyConfig(step string) {
	s.t.Helper()
	if output, err := exec.Command("haproxy", "-c", "-f", "/etc/haproxy/haproxy.cfg").CombinedOutput(); err != nil {
		s.t.Errorf("%s: %v: %s", step, err, output)
	}
}
