// SPDX-License-Identifier: Apache-2.0

//go:build long

package install

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// The documents use firstVersion. secondVersion is the release that the tests upgrade to.
const (
	firstVersion  = "v0.3.0"
	secondVersion = "v0.3.1"
)

// A publisher builds signed releases from a copy of the source tree and serves them on loopback.
type publisher struct {
	shell
	docs        docBlocks
	home        string // replaces $HOME in the documents
	source      string // git repository with a copy of the source tree
	www         string // replaces /var/www/omen in the documents
	url         string // URL at which www is served
	fingerprint string
}

const copySourceScript = `git ls-files -z --cached --others --exclude-standard | tar --null --ignore-failed-read -cT - | tar -xC "$SOURCE"`

// configureGPGScript answers gpg's passphrase prompt from a file.
const configureGPGScript = `mkdir -m 0700 "$GNUPGHOME"
echo "two words" >"$HOME/omen-signing.passphrase"
printf '%s\n' batch "pinentry-mode loopback" "passphrase-file $HOME/omen-signing.passphrase" >"$GNUPGHOME/gpg.conf"
`

func newPublisher(t *testing.T) *publisher {
	t.Helper()
	p := &publisher{docs: readDocBlocks(t), home: t.TempDir(), source: t.TempDir(), www: t.TempDir()}
	server := httptest.NewServer(http.FileServer(http.Dir(p.www)))
	t.Cleanup(server.Close)
	p.url = server.URL

	shellIn(repoRoot, "SOURCE="+p.source).mustRun(t, copySourceScript)
	p.shell = shellIn(p.source, "GNUPGHOME="+filepath.Join(p.home, "gnupg"))
	p.mustRun(t, "git init -q && git add -A")
	p.mustRun(t, p.adapt(configureGPGScript+"trap 'gpgconf --kill all' EXIT\n"+p.docs.script("Create a signing key"), firstVersion))
	p.fingerprint = strings.TrimSpace(p.mustRun(t, `gpg --list-keys --with-colons | awk -F: '$1 == "fpr" { print $10 }'`))
	return p
}

// adapt replaces the example paths, URL and version in a documented script.
func (p *publisher) adapt(script, version string) string {
	return strings.NewReplacer(
		"$HOME", p.home,
		"/var/www/omen", p.www,
		"https://packages.example.test/omen", p.url,
		firstVersion, version,
	).Replace(script)
}

// release commits, builds and publishes a version.
func (p *publisher) release(t *testing.T, version string) {
	t.Helper()
	p.mustRun(t, "git -c user.name=Test -c user.email=test@example.test commit -q --allow-empty -m "+version)
	p.mustRun(t, p.adapt(p.docs.script("Build the repository"), version))
	p.mustRun(t, p.adapt(p.docs.script("Publish the repository"), version))
}

// copyFirstRelease publishes a copy of the first release under a name, and returns its directory.
func (p *publisher) copyFirstRelease(t *testing.T, name string) string {
	t.Helper()
	dir := filepath.Join(p.www, name)
	must.OK(t, os.CopyFS(dir, os.DirFS(filepath.Join(p.www, firstVersion))))
	return dir
}
