// SPDX-License-Identifier: Apache-2.0

package service

import (
	"errors"
	"io"
	"os/exec"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

// ids must return the IDs of a process that has dropped its privileges permanently, and reject a
// process that can regain them.
func TestProcessUIDAndGIDRequirePermanentPrivilegeDrop(t *testing.T) {
	testenv.Require(t, testenv.Root())
	for name, tc := range map[string]struct {
		setprivArgs []string
		uid, gid    int
		err         error
	}{
		"root":                 {nil, 0, 0, nil},
		"dropped permanently":  {[]string{"--reuid=4711", "--regid=4712", "--clear-groups"}, 4711, 4712, nil},
		"can regain root":      {[]string{"--euid=4711"}, 0, 0, errMixedIDs},
		"can regain the group": {[]string{"--reuid=4711", "--egid=4712", "--clear-groups"}, 0, 0, errMixedIDs},
	} {
		command := exec.Command("setpriv", append(tc.setprivArgs, "sh", "-c", "echo; read line")...)
		out, errOut := command.StdoutPipe()
		in, errIn := command.StdinPipe()
		must.OK(t, errOut, errIn)
		must.OK(t, command.Start())
		if _, err := out.Read(make([]byte, 1)); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		uid, gid, err := process{pid: command.Process.Pid}.ids()
		if uid != tc.uid || gid != tc.gid || !errors.Is(err, tc.err) {
			t.Errorf("%s: %d:%d, %v", name, uid, gid, err)
		}
		if _, err := io.WriteString(in, "\n"); err != nil {
			t.Error(err)
		}
		if err := command.Wait(); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}
