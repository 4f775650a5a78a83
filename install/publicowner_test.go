// SPDX-License-Identifier: Apache-2.0

package install

import (
	"os"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// TestPublicFilesInheritPermissions checks that certificates and CA files get the owner, group and
// mode of the files that they replace, as long as that is safe and the key's readers can still read
// them.
func TestPublicFilesInheritPermissions(t *testing.T) {
	ownedByService, readableByGroup := Files{Owner: "keylime"}, Files{Owner: "root:keylime", KeyMode: 0o640}
	for name, tc := range map[string]struct {
		file     string
		uid, gid int
		mode     os.FileMode
		files    Files
		want     string
	}{
		"a service's own":           {"web.crt", serviceUID, 4712, 0o600, ownedByService, "4711:4712 600"},
		"a group's":                 {"web.crt", 0, 4713, 0o640, Files{}, "0:4713 640"},
		"read-only":                 {"web.crt", 0, 0, 0o444, ownedByService, "0:0 444"},
		"writable by all":           {"web.crt", 0, 4713, 0o777, Files{}, "0:4713 644"},
		"additional format":         {"chain.pem", serviceUID, 4712, 0o640, Files{Owner: "keylime", Certificate: "chain.pem"}, "4711:4712 640"},
		"a third user's":            {"web.crt", 4799, 4799, 0o644, ownedByService, "0:0 644"},
		"closed to the key's user":  {"web.crt", 0, 0, 0o600, ownedByService, "0:0 644"},
		"open to the key's group":   {"web.crt", 0, 4712, 0o640, readableByGroup, "0:4712 640"},
		"closed to the key's group": {"web.crt", 0, 4713, 0o640, readableByGroup, "0:0 644"},
		"CAs of a group":            {"ca.crt", 0, 4712, 0o660, ownedByService, "0:4712 640"},
		"CAs that the agent trusts": {"ca.crt", serviceUID, 4712, 0o600, ownedByService, "0:0 644"},
		"CAs of the service":        {"roots.pem", serviceUID, 4712, 0o600, Files{Owner: "keylime", CA: "roots.pem"}, "4711:4712 600"},
	} {
		t.Run(name, func(t *testing.T) {
			h, originalPath := newTestHost(t), "etc/web/omen/"+tc.file
			h.write(originalPath, "original content", tc.mode)
			must.OK(t, os.Chown(h.path(originalPath), tc.uid, tc.gid))
			must.OK(t, os.Chmod(h.path(originalPath), tc.mode))
			for _, step := range []string{"first", "second"} {
				item := h.webItem()
				item.Files = tc.files
				must.OK(t, h.renew(item))
				if got := h.permissions(originalPath); got != tc.want {
					t.Errorf("%s: %s", step, got)
				}
			}
		})
	}
}

// Earlier versions made every certificate world-readable, and other programs may rely on that by
// now. A renewal must not restrict such a file just because the original file was restricted.
func TestWorldReadableCertificateStaysWorldReadable(t *testing.T) {
	const certPath = "etc/web/omen/web.crt"
	h := newTestHost(t)
	h.write(certPath, "original content", 0o600)
	for _, files := range []Files{{Owner: "keylime"}, {Owner: "root"}} {
		item := h.webItem()
		item.Files = files
		must.OK(t, h.renew(item))
		if got := h.permissions(certPath); got != "0:0 644" {
			t.Errorf("with the owner %s: %s", files.Owner, got)
		}
	}
}
