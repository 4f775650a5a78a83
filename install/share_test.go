// SPDX-License-Identifier: Apache-2.0

package install

import (
	"crypto/x509"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// TestFolderThatHAProxyReads: a real HAProxy reads every file of a folder, where another site's
// certificate is. It starts with ours beside it, and what it could not use is refused.
func TestFolderThatHAProxyReads(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	s := newShop(t, "www", x509.ExtKeyUsageServerAuth)
	const folder = "/etc/haproxy/certs"
	nstest.Mount(t, "tmpfs", "/etc/haproxy", "tmpfs", 0, "mode=0755")
	s.mkdir(folder, 0o755)
	s.installer.Set.Folder = folder
	other := s.fresh()
	s.write(folder+"/old.example.pem", string(other.Key)+string(other.Chain))
	s.write("/etc/haproxy/haproxy.cfg", "defaults\n mode http\n timeout connect 1s\n timeout client 1s\n timeout server 1s\n"+
		"frontend web\n bind 127.0.0.1:23443 ssl crt "+folder+"/\n")
	for name, row := range map[string]struct {
		files Files
		hint  string
	}{
		"nothing":   {Files{}, `combined = "www.pem"`},
		"a CA":      {Files{Combined: "www.pem", CA: "roots.pem"}, "remove roots.pem"},
		"two files": {Files{Certificate: "www.pem", Key: "www.key"}, `folder = "/etc/haproxy/omen"`},
	} {
		item := s.fresh()
		item.Files = row.files
		if err := s.renew(item); err == nil || !strings.Contains(err.Error(), "HAProxy reads every file") || !strings.Contains(errhint.Of(err), row.hint) {
			t.Errorf("%s: %v, hint %q", name, err, errhint.Of(err))
		}
		s.starts("refused: " + name)
	}
	for name, kept := range map[string]func(Item) Item{"file": func(i Item) Item { return i }, "sealed": seal} {
		item := kept(s.fresh())
		item.Files = Files{Combined: "www.pem"}
		s.must(s.renew(item))
		s.starts(name)
		if damage, err := s.installer.Damage(); err != nil || len(damage) > 0 {
			t.Errorf("%s: %v, %v", name, damage, err)
		}
		dir, err := safefs.Open("/", folder)
		s.must(err)
		if names, err := dir.Names(); err != nil || !slices.Equal(names, []string{"old.example.pem", "www.pem"}) {
			t.Errorf("%s: %v, %v", name, names, err)
		}
		s.must(dir.Close())
	}
}

// starts has HAProxy read its configuration and every certificate.
func (s *shop) starts(when string) {
	s.t.Helper()
	if said, err := exec.Command("haproxy", "-c", "-f", "/etc/haproxy/haproxy.cfg").CombinedOutput(); err != nil {
		s.t.Errorf("%s: %v: %s", when, err, said)
	}
}
