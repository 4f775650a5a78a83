// SPDX-License-Identifier: Apache-2.0

package config

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

// nobodyUID is the UID of a user who is neither root nor the user that runs the tests.
const nobodyUID = 65534

// A user who can write a CA file or the anchor file decides which servers and certificates are
// trusted. A user who can read a TPM authorization value controls the TPM. Load must reject such
// files.
func TestLoadRejectsUnsafeFilePermissions(t *testing.T) {
	testenv.Require(t, testenv.Root())
	extraTables := "[tpm]\nowner_auth_file = \"DIR/owner.auth\"\n[keylime]\nclient_ca = \"DIR/clients.pem\"\nserver_ca = \"DIR/servers.pem\"\n[pki]"
	for name, mutate := range map[string]func(t *testing.T, dir string){
		"world-writable CA":                         func(t *testing.T, dir string) { must.OK(t, os.Chmod(dir+"/ca.pem", 0o666)) },
		"group-writable anchor":                     func(t *testing.T, dir string) { must.OK(t, os.Chmod(dir+"/root.pem", 0o664)) },
		"world-writable client CA":                  func(t *testing.T, dir string) { must.OK(t, os.Chmod(dir+"/clients.pem", 0o666)) },
		"servers' CA of another user":               func(t *testing.T, dir string) { must.OK(t, os.Chown(dir+"/servers.pem", nobodyUID, nobodyUID)) },
		"anchor of another user":                    func(t *testing.T, dir string) { must.OK(t, os.Chown(dir+"/root.pem", nobodyUID, nobodyUID)) },
		"anchor in another user's directory":        func(t *testing.T, dir string) { moveAnchorToUserDir(t, dir, 0o755) },
		"anchor in another user's sticky directory": func(t *testing.T, dir string) { moveAnchorToUserDir(t, dir, 0o755|os.ModeSticky) },
		"world-readable auth file":                  func(t *testing.T, dir string) { must.OK(t, os.Chmod(dir+"/owner.auth", 0o644)) },
	} {
		t.Run(name, func(t *testing.T) {
			dir := newConfigDir(t)
			writeFile(t, dir+"/owner.auth", "x", 0o600)
			writeFile(t, dir+"/clients.pem", "x", 0o644)
			writeFile(t, dir+"/servers.pem", "x", 0o644)
			path := filepath.Join(dir, "agent.toml")
			writeFile(t, path, strings.ReplaceAll(strings.Replace(baseConfig, "[pki]", extraTables, 1), "DIR", dir), 0o644)
			if _, err := Load(path); err != nil {
				t.Fatalf("before: %v", err)
			}
			mutate(t, dir)
			_, err := Load(path)
			var e *Error
			if !errors.As(err, &e) || e.Line == 0 || !strings.Contains(e.Hint, "root can") {
				t.Errorf("got %v", err)
			}
		})
	}
}

// moveAnchorToUserDir moves the anchor into a directory that an unprivileged user owns, and leaves
// a symlink at the original path.
func moveAnchorToUserDir(t *testing.T, dir string, mode os.FileMode) {
	t.Helper()
	must.OK(t, os.Mkdir(dir+"/theirs", 0o755))
	must.OK(t, os.Rename(dir+"/root.pem", dir+"/theirs/root.pem"))
	must.OK(t, os.Symlink("theirs/root.pem", dir+"/root.pem"))
	must.OK(t, os.Chown(dir+"/theirs", nobodyUID, nobodyUID))
	must.OK(t, os.Chmod(dir+"/theirs", mode))
}

// TestLoadResolvesSymlinksInPaths checks that Load stores resolved paths, so that a symlink cannot
// be redirected between the check and the use of a file.
func TestLoadResolvesSymlinksInPaths(t *testing.T) {
	dir := newConfigDir(t)
	must.OK(t, os.Rename(dir+"/root.pem", dir+"/real.pem"))
	must.OK(t, os.Symlink("real.pem", dir+"/root.pem"))
	path := filepath.Join(dir, "agent.toml")
	writeFile(t, path, strings.ReplaceAll(baseConfig, "DIR", dir), 0o644)
	c, err := Load(path)
	if err != nil || c.PKI.Anchor != dir+"/real.pem" || c.Certificates[0].Anchor != dir+"/real.pem" {
		t.Errorf("%+v, %v", c, err)
	}
}
