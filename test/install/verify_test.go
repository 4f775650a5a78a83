// SPDX-License-Identifier: Apache-2.0

//go:build long

package install

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// download copies the files of the latest release to a new directory, and returns that directory.
func (p *publisher) download(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	must.OK(t, os.CopyFS(dir, os.DirFS(filepath.Join(p.source, "dist/out"))))
	return dir
}

func (p *publisher) testSignatures(t *testing.T) {
	script := p.adapt(p.docs.script("Check the signatures"), firstVersion)
	newReviewerShell := func(published string) shell {
		return shellIn(published, "PUBLISHED="+published, "GNUPGHOME="+t.TempDir())
	}
	newReviewerShell(p.download(t)).mustRun(t, script, p.fingerprint, "_amd64.deb: OK", "openbao-plugin-auth-tpm_linux_amd64: OK")
	for pattern, reason := range map[string]string{
		"checksums-*.txt":                     "BAD signature",
		"package-checksums-*.txt":             "BAD signature",
		"openbao-plugin-auth-tpm_linux_amd64": "FAILED",
	} {
		damagedShell := newReviewerShell(p.download(t))
		damagedShell.mustRun(t, corruptFilesScript(pattern))
		damagedShell.mustFail(t, script, reason)
	}
}

// testReproducibleBuild rebuilds the release at another path, with another time zone and umask.
func (p *publisher) testReproducibleBuild(t *testing.T) {
	blocks := p.docs["Reproduce the build"]
	rebuild := p.adapt(blocks[0], firstVersion)
	compareFiles := blocks[1]
	compareRPMs := p.adapt(blocks[2], firstVersion)
	environment := []string{
		"PUBLISHED=" + p.download(t), "SOURCE=" + p.source, "TZ=Pacific/Kiritimati",
		"COMMIT=" + strings.TrimSpace(p.mustRun(t, "git rev-parse HEAD")),
	}
	shellIn(p.home, environment...).mustRun(t, "umask 077\n"+rebuild)
	reviewer := shellIn(filepath.Join(p.home, "omen-rebuild"), environment...)
	reviewer.mustRun(t, compareFiles)
	reviewer.mustRun(t, compareRPMs, "identical")

	reviewer.mustRun(t, corruptFilesScript(`"$PUBLISHED"/omen_*.deb`))
	reviewer.mustFail(t, compareFiles, "differ")
	reviewer.mustRun(t, `cd "$PUBLISHED"; cp omen-agent-*.x86_64.rpm omen-0*.x86_64.rpm`)
	reviewer.mustFail(t, compareRPMs, "< omen-agent")
}
