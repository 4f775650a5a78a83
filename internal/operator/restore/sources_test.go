// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"os"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/savedpaths"
	"funlab.casa/omen/internal/testutil/must"
)

func TestRestoreBringsPackageSourcesBack(t *testing.T) {
	t.Parallel()
	const (
		debian = "/etc/apt/sources.list.d/debian.sources"
		vendor = "/etc/apt/sources.list.d/vendor.list"
	)
	s := newSite(t)
	old := newMachine(t, "keylime")
	restored := map[string]string{
		savedpaths.PackageSources + "/ubuntu.sources": "Types: deb\nSigned-By: /etc/apt/keyrings/first.gpg\n /srv/second.asc\n",
		"/etc/apt/keyrings/first.gpg":                 "first key",
		"/srv/second.asc":                             "second key",
		"/usr/share/keyrings/vendor.gpg":              "vendor's key",
		"/etc/apt/trusted.gpg.d/old.gpg":              "key of a source without Signed-By",
		"/etc/apt/auth.conf.d/vendor.conf":            "machine example.test login a password b",
		"/var/lib/omen-checksums/image":               "checksums",
	}
	for name, content := range restored {
		old.write(name, content, 0o600)
	}
	old.write(debian, "Types: deb\nSigned-By: /usr/share/keyrings/debian.gpg\n", 0o644)
	old.write(vendor, "deb [arch=amd64 signed-by=/usr/share/keyrings/vendor.gpg] https://example.test ./\n", 0o644)
	old.write("/usr/share/keyrings/debian.gpg", "old keyring", 0o644)
	old.write("/var/lib/private/omen-agent-packages/packages/0123", "digests", 0o644)
	old.write("/var/lib/private/omen-agent-packages/indexes/main", "can be downloaded", 0o644)
	must.OK(t, os.Symlink("private/omen-agent-packages", old.Path("/var/lib/omen-agent-packages")))
	must.Get(old.SetUp(s.bao))(t)

	m := newMachine(t, "keylime")
	m.write(debian, old.read(debian), 0o644)
	m.write("/usr/share/keyrings/debian.gpg", "new keyring", 0o644)
	r := m.newRestore(s.save(t, old)[0], &operator{answers: []string{"", s.rootToken}})
	r.ConnectToLive = func() *openbao.Client { return s.connect("") }
	must.OK(t, r.begin(t))
	restored["/usr/share/keyrings/debian.gpg"] = "new keyring"
	restored[savedpaths.PackageSources+"/from-backup-vendor.list"] = old.read(vendor)
	restored["/var/lib/omen-agent-packages/packages/0123"] = "digests"
	for name, want := range restored {
		if got := m.read(name); got != want {
			t.Errorf("%s has %q, want %q", name, got, want)
		}
	}
	for _, name := range []string{vendor, savedpaths.PackageSources + "/from-backup-debian.sources", "/var/lib/omen-agent-packages/indexes"} {
		if m.has(name) {
			t.Errorf("%s was restored", name)
		}
	}
}
