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
	"funlab.casa/omen/internal/util/safefs"
)

// newOwnershipTree returns a root-owned directory with three subdirectories, and several symlinks
// between them:
//
//	root    owned by root
//	app     owned by a service user, who can create symlinks and directories in it
//	sticky  world-writable, with the sticky bit
func newOwnershipTree(t *testing.T) string {
	t.Helper()
	dir := newConfigDir(t)
	for name, mode := range map[string]os.FileMode{"root": 0o755, "app": 0o755, "sticky": 0o777 | os.ModeSticky} {
		must.OK(t, os.MkdirAll(dir+"/"+name+"/conf", 0o755))
		must.OK(t, os.Chmod(dir+"/"+name, mode))
	}
	symlinkAs(t, dir+"/root", dir+"/app/link", nobodyUID)
	symlinkAs(t, dir+"/app", dir+"/root/to-app", 0)
	symlinkAs(t, dir+"/app/conf", dir+"/root/to-theirs", 0)
	symlinkAs(t, "../root/./conf", dir+"/root/around", 0)
	symlinkAs(t, "again", dir+"/root/again", 0)
	symlinkAs(t, dir+"/root", dir+"/sticky/theirs", nobodyUID)
	symlinkAs(t, dir+"/root", dir+"/sticky/ours", 0)
	must.OK(t, os.Chown(dir+"/app", nobodyUID, nobodyUID))
	return dir
}

func symlinkAs(t *testing.T, target, name string, uid int) {
	t.Helper()
	must.OK(t, os.Symlink(target, name))
	must.OK(t, os.Lchown(name, uid, uid))
}

// loadTextInDir is like loadText, but uses the existing directory dir for the DIR placeholder, and
// returns only the error.
func loadTextInDir(t *testing.T, dir, text string) error {
	t.Helper()
	path := filepath.Join(dir, "agent.toml")
	writeFile(t, path, strings.ReplaceAll(text, "DIR", dir), 0o644)
	_, err := Load(path)
	return err
}

// checkUntrustedError checks that err wraps safefs.ErrUntrusted, has a line number and a hint, and
// mentions the given key and path.
func checkUntrustedError(t *testing.T, description string, err error, key, path string) {
	t.Helper()
	var e *Error
	if !errors.As(err, &e) || !errors.Is(err, safefs.ErrUntrusted) || e.Line == 0 || !strings.Contains(e.Hint, "root can change") {
		t.Errorf("%s: got %v", description, err)
		return
	}
	if !strings.Contains(e.Error(), key) || !strings.Contains(e.Error(), path+" can be") {
		t.Errorf("%s: %v does not say that it is about %s and %s", description, err, key, path)
	}
}

// The agent replaces entries in the parent of the certificate directory as root. Load must
// therefore reject a path that another user could redirect.
func TestUntrustedCertificateDirLoadsButFailsItsCheck(t *testing.T) {
	testenv.Require(t, testenv.Root())
	dir := newOwnershipTree(t)
	for certDir, untrustedPath := range map[string]string{
		"/app/omen":             "/app",
		"/app/conf/omen":        "/app",
		"/app/link/conf":        "/app", // passes through a user-owned symlink to a root-only directory
		"/app/absent/omen":      "/app", // the user could create a symlink here later
		"/root/to-app/omen":     "/app",
		"/sticky/theirs/conf":   "/sticky/theirs",
		"/root/to-theirs":       "/app", // the certificate directory itself is a symlink
		"/root/around":          "",
		"/root/omen":            "",
		"/root/conf/omen":       "",
		"/root/absent/omen":     "",
		"/root/a/b/omen":        "",
		"/root/around/omen":     "",
		"/sticky/omen":          "",
		"/sticky/conf/omen":     "",
		"/sticky/ours/omen":     "",
		"/sticky/ours/conf/new": "",
	} {
		must.OK(t, loadTextInDir(t, dir, baseConfig+strings.Replace(webTable, "/etc/nginx/omen", "DIR"+certDir, 1)))
		err := must.Get(Load(dir+"/agent.toml"))(t).CheckDirectory("/", dir+certDir)
		if untrustedPath != "" {
			checkUntrustedError(t, certDir, err, "folder", dir+untrustedPath)
		} else if err != nil {
			t.Errorf("%s: %v", certDir, err)
		}
	}
}

// TestCertificateDirMayBeOwnedByService checks that the certificate directory itself may belong to
// the service's user. The installer decides later whether to take over the directory.
func TestCertificateDirMayBeOwnedByService(t *testing.T) {
	testenv.Require(t, testenv.Root())
	dir := newOwnershipTree(t)
	if err := loadTextInDir(t, dir, baseConfig+strings.Replace(webTable, "/etc/nginx/omen", "DIR/app", 1)); err != nil {
		t.Error(err)
	}
}

// Root runs these commands at each renewal, so Load must reject an executable that another user
// could modify or replace.
func TestLoadRejectsUntrustedExecutable(t *testing.T) {
	testenv.Require(t, testenv.Root())
	dir := newOwnershipTree(t)
	for _, name := range []string{"/root/good", "/root/written", "/root/theirs", "/app/program"} {
		writeFile(t, dir+name, "#!/bin/sh\n", 0o755)
	}
	must.OK(t, os.Chmod(dir+"/root/written", 0o775))
	must.OK(t, os.Chown(dir+"/root/theirs", nobodyUID, nobodyUID))
	symlinkAs(t, "good", dir+"/root/same", 0)
	symlinkAs(t, dir+"/root/good", dir+"/app/good", nobodyUID)
	head, _, _ := strings.Cut(webTable, "unit =")
	for program, untrustedPath := range map[string]string{
		"/root/written":       "/root/written",
		"/root/theirs":        "/root/theirs",
		"/app/program":        "/app",
		"/app/good":           "/app", // the user could redirect this symlink later
		"/app/link/good":      "/app",
		"/app/absent":         "/app",
		"/root/to-app/good":   "/app",
		"/sticky/theirs/good": "/sticky/theirs",
		"/root/good":          "",
		"/root/same":          "",
		"/sticky/ours/good":   "",
		"/root/absent":        "", // accepted; a missing executable is reported at renewal
		"/root/again":         "",
	} {
		for key, lines := range map[string]string{
			"reload": `reload = ["DIR` + program + `", "now"]`,
			"start":  `start = ["DIR` + program + `", "now"]` + "\npid_file = \"/run/a.pid\"",
		} {
			err := loadTextInDir(t, dir, baseConfig+head+lines+"\n")
			if untrustedPath != "" {
				checkUntrustedError(t, key+" "+program, err, key, dir+untrustedPath)
			} else if err != nil {
				t.Errorf("%s %s: %v", key, program, err)
			}
		}
	}
}

// A start command may be writable by other users if it runs as an unprivileged user. A reload
// command must always pass the permission check.
func TestStartCommandPermissionCheck(t *testing.T) {
	testenv.Require(t, testenv.Root())
	dir := newOwnershipTree(t)
	head, _, _ := strings.Cut(webTable, "unit =")
	start := "start = [\"DIR/app/program\"]\npid_file = \"/run/a.pid\"\nuser = "
	for user, wantOK := range map[string]bool{`"www-data"`: true, `"33"`: true, `"www-data:root"`: true, `"root"`: false, `"root:www-data"`: false, `"0"`: false, `"00:33"`: false} {
		err := loadTextInDir(t, dir, baseConfig+head+start+user+"\n")
		if !wantOK {
			checkUntrustedError(t, user, err, "start", dir+"/app")
		} else if err != nil {
			t.Errorf("%s: %v", user, err)
		}
	}
	reload := "reload = [\"DIR/app/program\"]\nuser = \"www-data\"\n"
	checkUntrustedError(t, "reload with user", loadTextInDir(t, dir, baseConfig+head+reload), "reload", dir+"/app")
}

// TestSystemExecutablesAreAccepted checks that the distribution's own symlinks, such as /bin and
// /bin/sh, are trusted.
func TestSystemExecutablesAreAccepted(t *testing.T) {
	testenv.Require(t, testenv.Program("nginx"))
	head, _, _ := strings.Cut(webTable, "unit =")
	for _, program := range []string{"/bin/true", "/usr/bin/env", "/bin/sh", "/usr/sbin/nginx"} {
		if _, err := loadText(t, baseConfig+head+"reload = [\""+program+"\"]\n"); err != nil {
			t.Errorf("%s: %v", program, err)
		}
	}
}

// A user who controls a symlink in the anchor's path could choose the trusted root CA, so Load must
// reject such a path.
func TestLoadRejectsUntrustedAnchorSymlink(t *testing.T) {
	testenv.Require(t, testenv.Root())
	dir := newOwnershipTree(t)
	writeFile(t, dir+"/root/root.pem", "x", 0o644)
	checkUntrustedError(t, "link", loadTextInDir(t, dir, strings.Replace(baseConfig, "DIR/root.pem", "DIR/app/link/root.pem", 1)), "anchor", dir+"/app")
	if err := loadTextInDir(t, dir, strings.Replace(baseConfig, "DIR/root.pem", "DIR/sticky/ours/root.pem", 1)); err != nil {
		t.Error(err)
	}
	if err := loadTextInDir(t, dir, strings.Replace(baseConfig, "DIR/root.pem", "DIR/root/again", 1)); err == nil {
		t.Error("a link to itself is accepted")
	}
}

func TestKeylimeStartCommandPermissionCheck(t *testing.T) {
	testenv.Require(t, testenv.Root())
	dir := newOwnershipTree(t)
	for user, wantOK := range map[string]bool{"": false, "user = \"keylime\"\n": true} {
		text := baseConfig + "[[certificate]]\nname = \"registrar\"\nprofile = \"keylime-registrar\"\ncommon_name = \"spire.funlab.casa\"\n[certificate.service]\nstart = [\"DIR/app/program\"]\npid_file = \"/run/a.pid\"\n" + user
		if err := loadTextInDir(t, dir, text); wantOK {
			must.OK(t, err)
		} else {
			checkUntrustedError(t, "Keylime", err, "start", dir+"/app")
		}
	}
}
