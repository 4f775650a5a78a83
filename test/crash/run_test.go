// SPDX-License-Identifier: Apache-2.0

package crash

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"strings"
)

// fileCalls are the system calls that name, open or change files.
const fileCalls = "openat,openat2,write,fsync,fdatasync,rename,renameat,renameat2,symlink,symlinkat,link,linkat," +
	"fchown,fchownat,fchmod,fchmodat,mkdir,mkdirat,unlink,unlinkat,rmdir,ftruncate"

// runResult is what came of one run of the program.
type runResult struct {
	err    error // nil for exit code 0
	killed bool
	stdout string
	stderr string
}

// errorSuffix is what a failure has to add to its own words.
func (r runResult) errorSuffix() string {
	if r.err == nil {
		return stderrSeparator + "nothing, and ended well"
	}
	return stderrSeparator + r.err.Error()
}

// isVerified tells that the new set may count as proven: its probe had returned, or it
// had got as far as to take the journal away.
func (h *testHost) isVerified(stdout string) bool {
	if strings.Contains(stdout, SaysProven) {
		return true
	}
	_, err := os.Lstat(h.root + h.storeDir() + "/journal")
	return strings.Contains(stdout, SaysProbing) && errors.Is(err, fs.ErrNotExist)
}

// run performs an order, undisturbed.
func (h *testHost) run(req Order) runResult { return h.runUnder(req) }

// trace performs an order and returns the file-system calls that it made.
// disturb are further arguments of strace.
func (h *testHost) trace(req Order, straceArgs ...string) (runResult, []call, error) {
	log := h.root + ".log"
	tracer := append([]string{"strace", "-o", log, "-y", "-xx", "-s", "131072", "-e", "trace=" + fileCalls}, straceArgs...)
	r := h.runUnder(req, tracer...)
	data, err := os.ReadFile(log)
	if err != nil {
		return r, nil, errors.Join(err, r.err)
	}
	calls, err := parseStraceLog(string(data))
	for i := range calls {
		calls[i].root = h.root
	}
	return r, calls, err
}

// runUnder performs an order under another program's eyes.
func (h *testHost) runUnder(req Order, tracer ...string) runResult {
	path := h.root + ".order"
	if err := req.writeFile(path); err != nil {
		return runResult{err: err}
	}
	return runCommand(append(tracer, programPath("once"), path))
}

func (req Order) writeFile(path string) error {
	data, err := json.Marshal(req)
	if err != nil {
		return err
	}
	return os.WriteFile(path, data, 0o600)
}

func runCommand(argv []string) runResult {
	cmd := exec.Command(argv[0], argv[1:]...)
	// One thread at a time, and no signal that interrupts a call.
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "GOMAXPROCS=1", "GODEBUG=asyncpreemptoff=1", "GOGC=off"}
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	err := cmd.Run()
	r := runResult{err: err, stdout: stdout.String(), stderr: stderr.String()}
	if err != nil {
		r.killed = cmd.ProcessState != nil && cmd.ProcessState.ExitCode() < 0
		r.err = fmt.Errorf("%w: %s", err, strings.TrimSpace(r.stderr))
	}
	return r
}
