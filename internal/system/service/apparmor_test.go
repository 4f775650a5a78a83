// SPDX-License-Identifier: Apache-2.0

package service

import (
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// TestFindAppArmorProfile uses the styles of profile header that distributions ship.
func TestFindAppArmorProfile(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"usr.sbin.named":   "# named\nabi <abi/3.0>,\ninclude <tunables/global>\n\nprofile named /usr/sbin/named flags=(attach_disconnected) {\n  /etc/bind/** r,\n}\n",
		"usr.sbin.unbound": "#include <tunables/global>\n/usr/sbin/unbound flags=(attach_disconnected) {\n  /etc/unbound/** r,\n}\n",
		"usr.sbin.slapd":   "# switched off\n",
	} {
		must.OK(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644))
	}
	for program, want := range map[string]string{"/usr/sbin/named": "named", "/usr/sbin/unbound": "/usr/sbin/unbound", "/usr/sbin/slapd": "", "/usr/sbin/nginx": "", "": ""} {
		if got := findProfile(dir, []string{"/opt/other", program}); got != want {
			t.Errorf("%s has %q, not %q", program, got, want)
		}
	}
}
