// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

const keylimeID = 4711

func checkOwners(t *testing.T, dir string, want map[string]string) {
	t.Helper()
	for name, wanted := range want {
		var stat syscall.Stat_t
		must.OK(t, syscall.Lstat(filepath.Join(dir, name), &stat))
		if got := fmt.Sprintf("%d:%d %o", stat.Uid, stat.Gid, stat.Mode&0o777); got != wanted {
			t.Errorf("%s: got %s, want %s", name, got, wanted)
		}
	}
}

func TestDropInsBelongToRoot(t *testing.T) {
	testenv.Require(t, testenv.Root())
	root, dir := newConfigDir(t)
	dropIn := dropInFor(InDropIn, Agent)
	dropIn.UID = keylimeID
	dropIn.GID = keylimeID
	must.Get(prepareAndApply(root, dir, dropIn))(t)
	must.OK(t, dropIn.WriteUUIDFile(dir))
	confDir := filepath.Join(dir.Path(), "agent.conf.d")
	want := map[string]string{".": "0:4711 750", DropInFile: "0:4711 440", UUIDFile: "0:4711 440"}
	checkOwners(t, confDir, want)

	for name := range want { // as earlier versions have left them
		must.OK(t, os.Chown(filepath.Join(confDir, name), keylimeID, keylimeID))
	}
	change := must.Get(prepareAndApply(root, dir, dropIn))(t)
	if change.Changed {
		t.Error("the correction would restart the service")
	}
	checkOwners(t, confDir, want)

	// The user keylime may own the parent, and swap the directory for a symlink.
	must.OK(t, change.Undo(dir))
	must.OK(t, os.Rename(confDir, confDir+".moved"))
	must.OK(t, os.Symlink("agent.conf.d.moved", confDir))
	if change.Apply(dir) == nil {
		t.Error("the correction accepts a symlink")
	}
	checkOwners(t, confDir+".moved", map[string]string{".": "4711:4711 750"})
}

func TestDropInDirectoryKeepsSitesOwnerAndMode(t *testing.T) {
	testenv.Require(t, testenv.Root())
	dropIn := dropInFor(InDropIn, Agent)
	dropIn.UID = keylimeID
	dropIn.GID = keylimeID

	root, dir := newConfigDir(t)
	createdBySite := filepath.Join(dir.Path(), "agent.conf.d")
	must.OK(t, os.Mkdir(createdBySite, 0o700))
	must.OK(t, os.Chown(createdBySite, keylimeID, keylimeID))
	must.Get(prepareAndApply(root, dir, dropIn))(t)
	checkOwners(t, createdBySite, map[string]string{".": "4711:4711 700"})

	root, dir = newConfigDir(t)
	must.Get(prepareAndApply(root, dir, dropIn))(t)
	createdByOmen := filepath.Join(dir.Path(), "agent.conf.d")
	must.OK(t, os.Chmod(createdByOmen, 0o755))
	must.Get(prepareAndApply(root, dir, dropIn))(t)
	checkOwners(t, createdByOmen, map[string]string{".": "0:4711 755"})
}

func TestShippedTmpfilesReturnConfigurationToRoot(t *testing.T) {
	testenv.Require(t, testenv.Root(), testenv.Program("systemd-tmpfiles"))
	root, dir := newConfigDir(t)
	writeConfig(t, root, "../passwd", "root:x:0:0::/:\nkeylime:x:4711:4711::/:\n")
	writeConfig(t, root, "../group", "root:x:0:\nkeylime:x:4711:\n")
	writeConfig(t, root, "verifier.conf", "")
	writeConfig(t, root, "verifier.conf.d/site.conf", "")
	for _, file := range []string{"internal/testutil/debian/keylime", "dist/keylime"} { // Keylime's own file, then Omen's
		path := must.Get(filepath.Abs(filepath.Join("../..", file, "keylime-tmpfiles.conf")))(t)
		if output, err := exec.CommandContext(t.Context(), "systemd-tmpfiles", "--create", "--root", root, path).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, output)
		}
	}
	checkOwners(t, dir.Path(), map[string]string{".": "0:0 755", "verifier.conf": "0:4711 640", "verifier.conf.d": "0:4711 750", "verifier.conf.d/site.conf": "0:4711 440"})
}
