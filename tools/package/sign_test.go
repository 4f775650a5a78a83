// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/tools/output"
	"funlab.casa/omen/tools/signing"
)

// A testKey holds the paths of an OpenPGP key that gpg has generated.
type testKey struct{ home, secret, public, passphrase string }

func newTestKey(t *testing.T, algorithm, passphrase string) testKey {
	t.Helper()
	home := t.TempDir()
	k := testKey{home, filepath.Join(home, "secret"), filepath.Join(home, "public.asc"), filepath.Join(home, "passphrase")}
	t.Cleanup(func() { mustRun(t, "gpgconf", "--homedir", home, "--kill", "gpg-agent") })
	check(t, os.WriteFile(k.passphrase, []byte(passphrase+"\n"), 0o600))
	k.gpg(t, "--quick-generate-key", "packages@example.org", algorithm, "sign", "never")
	k.gpg(t, "--output", k.secret, "--export-secret-keys")
	k.gpg(t, "--output", k.public, "--armor", "--export")
	return k
}

func (k testKey) gpg(t *testing.T, args ...string) {
	t.Helper()
	mustRun(t, "gpg", append([]string{"--homedir", k.home, "--batch", "--pinentry-mode", "loopback", "--passphrase-file", k.passphrase}, args...)...)
}

// checkCommandFails fails the test unless the command fails and its output contains want.
func checkCommandFails(t *testing.T, want, name string, args ...string) {
	t.Helper()
	if out, err := exec.Command(name, args...).CombinedOutput(); err == nil || !strings.Contains(string(out), want) {
		t.Errorf("%s %v: %v, want %q in\n%s", name, args, err, want, out)
	}
}

// TestPackageSignaturesVerify configures rpm and pacman to require signatures, as rpm 6 does by
// default. For speed, the packages contain only one small file.
func TestPackageSignaturesVerify(t *testing.T) {
	for algorithm, passphrase := range map[string]string{"rsa3072": "", "ed25519": "two words"} {
		t.Run(algorithm, func(t *testing.T) {
			k := newTestKey(t, algorithm, passphrase)
			key, err := signing.Load(k.secret, k.passphrase)
			check(t, err)
			unsigned, signed := buildMinimalPackages(t, nil), buildMinimalPackages(t, key)

			root, file := t.TempDir(), "/omen-1.2.3-1.x86_64.rpm"
			install := []string{"--root", root, "--define", "_pkgverify_level all", "--install", "--nodeps", "--ignorearch"}
			checkCommandFails(t, "NOKEY", "rpm", append(install, signed+file)...)
			mustRun(t, "rpm", "--root", root, "--import", k.public)
			checkCommandFails(t, "no signature", "rpm", append(install, unsigned+file)...)
			mustRun(t, "rpm", append(install, signed+file)...)

			file = "/omen-1.2.3-1-x86_64.pkg.tar.zst"
			install = append(pacmanArgs(t, t.TempDir(), "SigLevel = Required\nGPGDir = "+k.home), "--upgrade")
			checkCommandFails(t, "signature", "pacman", append(install, unsigned+file)...)
			mustRun(t, "pacman", append(install, signed+file)...)

			file = signed + "/package-checksums-v1.2.3.txt"
			k.gpg(t, "--verify", file+".sig", file)
			k.gpg(t, "--verify", signed+"/repo/apt/InRelease")
			k.gpg(t, "--verify", signed+"/repo/rpm/repodata/repomd.xml.asc", signed+"/repo/rpm/repodata/repomd.xml")
			if packets := mustRun(t, "gpg", "--homedir", k.home, "--list-packets", signed+"/repo/omen.asc"); strings.Contains(packets, "secret") {
				t.Errorf("omen.asc contains a secret key:\n%s", packets)
			}
		})
	}
}

// buildMinimalPackages builds a small package in all formats, signed if key is not nil, and returns
// the output directory.
func buildMinimalPackages(t *testing.T, key *signing.Key) string {
	t.Helper()
	b := builder{Version: "v1.2.3", Date: testDate, SourceDir: repoRoot, OutDir: t.TempDir(), Key: key, workDir: t.TempDir()}
	spec := packageSpec{program: "omen", summary: "a test", binaryPath: "/usr/bin/omen"}
	check(t, b.writeFormats(spec, "amd64", filepath.Join(repoRoot, "LICENSE"), []byte("none")))
	check(t, b.writeIndexes())
	return b.OutDir
}

// TestUnusableKeyIsRejectedBeforeCleanup checks that a key that cannot sign is rejected before the
// packages of an earlier run are removed.
func TestUnusableKeyIsRejectedBeforeCleanup(t *testing.T) {
	t.Setenv("SOURCE_DATE_EPOCH", "86400") // an unpacked archive has no commit to take the time from
	k, out := newTestKey(t, "ed25519", "two words"), t.TempDir()
	oldPackage := filepath.Join(out, "omen_0.0.1-1_amd64.deb")
	check(t, os.WriteFile(oldPackage, nil, 0o600))
	for want, args := range map[string][]string{
		"no such file":          {"-key", k.secret + "s"},
		"secret key is missing": {"-key", k.public},
		"PASSPHRASE_FILE":       {"-key", k.secret},
		"is wrong":              {"-key", k.secret, "-passphrase-file", oldPackage},
	} {
		err := output.Run(t.Context(), "package", append(args, "-version", "v1.2.3", "-source", repoRoot, "-out", out), buildPackagesMain)
		_, statErr := os.Stat(oldPackage)
		if err == nil || !strings.Contains(err.Error(), want) || statErr != nil {
			t.Errorf("%v: %v, want %q; %v", args, err, want, statErr)
		}
	}
}
