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

// A testKey is the files of a key that gpg has made.
type testKey struct{ home, secret, public, passphrase string }

func newKey(t *testing.T, algorithm, passphrase string) testKey {
	t.Helper()
	home := t.TempDir()
	k := testKey{home, filepath.Join(home, "secret"), filepath.Join(home, "public.asc"), filepath.Join(home, "passphrase")}
	t.Cleanup(func() { outputOf(t, "gpgconf", "--homedir", home, "--kill", "gpg-agent") })
	check(t, os.WriteFile(k.passphrase, []byte(passphrase+"\n"), 0o600))
	k.gpg(t, "--quick-generate-key", "packages@example.org", algorithm, "sign", "never")
	k.gpg(t, "--output", k.secret, "--export-secret-keys")
	k.gpg(t, "--output", k.public, "--armor", "--export")
	return k
}

func (k testKey) gpg(t *testing.T, args ...string) {
	t.Helper()
	outputOf(t, "gpg", append([]string{"--homedir", k.home, "--batch", "--pinentry-mode", "loopback", "--passphrase-file", k.passphrase}, args...)...)
}

// refused fails unless a command fails and says why.
func refused(t *testing.T, why, name string, args ...string) {
	t.Helper()
	if said, err := exec.Command(name, args...).CombinedOutput(); err == nil || !strings.Contains(string(said), why) {
		t.Errorf("%s %v: %v, want %q in\n%s", name, args, err, why, said)
	}
}

// TestSigned has rpm and pacman insist on signatures, as rpm 6 does by itself. The packages hold
// one small file.
func TestSigned(t *testing.T) {
	for algorithm, passphrase := range map[string]string{"rsa3072": "", "ed25519": "two words"} {
		t.Run(algorithm, func(t *testing.T) {
			k := newKey(t, algorithm, passphrase)
			key, err := signing.Load(k.secret, k.passphrase)
			check(t, err)
			unsigned, signed := small(t, nil), small(t, key)

			root, file := t.TempDir(), "/omen-1.2.3-1.x86_64.rpm"
			install := []string{"--root", root, "--define", "_pkgverify_level all", "--install", "--nodeps", "--ignorearch"}
			refused(t, "NOKEY", "rpm", append(install, signed+file)...)
			outputOf(t, "rpm", "--root", root, "--import", k.public)
			refused(t, "no signature", "rpm", append(install, unsigned+file)...)
			outputOf(t, "rpm", append(install, signed+file)...)

			file = "/omen-1.2.3-1-x86_64.pkg.tar.zst"
			install = append(pacmanIn(t, t.TempDir(), "SigLevel = Required\nGPGDir = "+k.home), "--upgrade")
			refused(t, "signature", "pacman", append(install, unsigned+file)...)
			outputOf(t, "pacman", append(install, signed+file)...)

			file = signed + "/package-checksums-v1.2.3.txt"
			k.gpg(t, "--verify", file+".sig", file)
			k.gpg(t, "--verify", signed+"/repo/apt/InRelease")
			k.gpg(t, "--verify", signed+"/repo/rpm/repodata/repomd.xml.asc", signed+"/repo/rpm/repodata/repomd.xml")
			if packets := outputOf(t, "gpg", "--homedir", k.home, "--list-packets", signed+"/repo/omen.asc"); strings.Contains(packets, "secret") {
				t.Errorf("omen.asc contains a secret key:\n%s", packets)
			}
		})
	}
}

// small makes a package in all formats, and returns their folder.
func small(t *testing.T, key *signing.Key) string {
	t.Helper()
	b := batch{Order: output.Order{Version: "v1.2.3", Date: testDate, Source: repository, Out: t.TempDir(), Key: key}, work: t.TempDir()}
	d := description{program: "omen", summary: "a test", where: "/usr/bin/omen"}
	check(t, b.writeFormats(d, "amd64", filepath.Join(repository, "LICENSE"), []byte("none")))
	check(t, b.writeIndexes())
	return b.Out
}

// A key that cannot sign is refused before the packages of an earlier run are removed.
func TestKeyRefused(t *testing.T) {
	k, out := newKey(t, "ed25519", "two words"), t.TempDir()
	earlier := filepath.Join(out, "omen_0.0.1-1_amd64.deb")
	check(t, os.WriteFile(earlier, nil, 0o600))
	for want, args := range map[string][]string{
		"no such file":          {"-key", k.secret + "s"},
		"secret key is missing": {"-key", k.public},
		"PASSPHRASE_FILE":       {"-key", k.secret},
		"is wrong":              {"-key", k.secret, "-passphrase-file", earlier},
	} {
		err := output.Run(t.Context(), "package", append(args, "-version", "v1.2.3", "-source", repository, "-out", out), makePackages)
		if _, gone := os.Stat(earlier); err == nil || !strings.Contains(err.Error(), want) || gone != nil {
			t.Errorf("%v: %v, want %q; %v", args, err, want, gone)
		}
	}
}
