// SPDX-License-Identifier: Apache-2.0

package keylimeguard

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
)

// The container units run check-files.sh, and omen-agent predicts its verdict with checkDir.
func TestScriptAgreesWithCheckDir(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	nstest.Mount(t, "tmpfs", "/mnt", "tmpfs", 0, "mode=755") // every user can write to /tmp
	const newTree = "umask 022; mkdir -p a/project/sub other/dir; touch a/project/file a/project/.env other/file other/dir/file; "
	paths := []string{"a", "a/project", "a/project/file", "a/project/.env", "a/project/sub", "other", "other/file", "other/dir", "other/dir/file"}
	changes := []string{
		"chmod 1777 %s", "chmod g+w %s", "chown -h 65534 %s", "rm -rf %s", "rm -rf %[1]s; touch %[1]s",
		"rm -rf %[1]s; ln -s $PWD/other/file %[1]s", "rm -rf %[1]s; ln -s $PWD/other/dir %[1]s",
		"rm -rf %[1]s; ln -s $PWD/other/none %[1]s", "rm -rf %[1]s; ln -s ../../other/dir/../file %[1]s",
	}
	random := rand.New(rand.NewPCG(1, 2))
	const trees = 80
	refused := 0
	for range trees {
		edit := ""
		for range 1 + random.N(3) {
			edit += fmt.Sprintf(changes[random.N(len(changes))], paths[random.N(len(paths))]) + "; "
		}
		dir := must.Get(os.MkdirTemp("/mnt", ""))(t)
		nstest.Run(t, "sh", "-c", "cd "+dir+"; "+newTree+edit+"true") // a change may find its path gone
		project := dir + "/a/project"

		goErr := checkDir("/", project)
		output, scriptErr := exec.CommandContext(t.Context(), "sh", "../../../dist/keylime/check-files.sh", "project", project).CombinedOutput()
		if (goErr == nil) != (scriptErr == nil) {
			t.Errorf("after %s\ncheckDir: %v\nscript: %v: %s", edit, goErr, scriptErr, output)
		}
		if goErr != nil {
			refused++
		}
	}
	if refused == 0 || refused == trees {
		t.Errorf("%d of %d trees were refused, so only one verdict was compared", refused, trees)
	}
}
