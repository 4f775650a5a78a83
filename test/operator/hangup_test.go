// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"os"
	"testing"

	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

// TestApplyReleasesLockIfTerminalCloses checks that "omen apply" releases the fleet's lock on
// SIGHUP, and when the reader of its output exits.
func TestApplyReleasesLockIfTerminalCloses(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	f.StoreJoinDocument()
	dir := t.TempDir() // holds a fake ssh that sends SIGHUP to omen
	must.OK(t, os.WriteFile(dir+"/ssh", []byte("#!/bin/sh\n[ \"$1\" = -G ] && exit\nkill -HUP $PPID\nexec sleep 60\n"), 0o700))
	setenv(t, "PATH", dir+":"+getenv(t, "PATH"))
	for _, hosts := range []string{"[host.off]\nnginx = \"off.example.test\"\n", numberedHostTable(1, "")} {
		apply := newCommand(t, "env", "--default-signal", omenBinary, "apply", "-y", "-f", writeFleetFile(t, hosts))
		reader, err := apply.StdoutPipe()
		must.OK(t, err)
		reader.Close()
		err = apply.Run()
		if lock := f.Read(fleettest.AuthPath + "/fleet"); lock["busy_until"] != "" || !apply.ProcessState.Exited() {
			t.Fatalf("%s: %v, and the lock is %v", hosts, err, lock)
		}
	}
}
