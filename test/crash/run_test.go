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

// fileSyscalls lists the system calls that open, create, rename or modify files, in strace syntax.
const fileSyscalls = "openat,openat2,write,fsync,fdatasync,rename,renameat,renameat2,symlink,symlinkat,link,linkat," +
	"fchown,fchownat,fchmod,fchmodat,mkdir,mkdirat,unlink,unlinkat,rmdir,ftruncate"

// runResult is the result of running a helper command.
type runResult struct {
	err    error // nil if the exit code was 0
	killed bool
	stdout string
	stderr string
}

// errorSuffix returns a description of the result for appending to a test failure message.
func (r runResult) errorSuffix() string {
	if r.err == nil {
		return stderrSeparator + "none, exit code 0"
	}
	return stderrSeparator + r.err.Error()
}

// isVerified reports whether the new certificate set may count as verified. That is the case if its
// probe succeeded, or if the installation got far enough to remove its journal.
func (h *testHost) isVerified(stdout string) bool {
	if strings.Contains(stdout, ProgressVerified) {
		return true
	}
	_, err := os.Lstat(h.root + h.storeDir() + "/journal")
	return strings.Contains(stdout, ProgressProbing) && errors.Is(err, fs.ErrNotExist)
}

// run executes a request without injecting a fault.
func (h *testHost) run(req Request) runResult { return h.runUnder(req) }

// trace executes a request under strace with the additional straceArgs, and returns its file system
// calls.
func (h *testHost) trace(req Request, straceArgs ...string) (runResult, []call, error) {
	log := h.root + ".log"
	tracer := append([]string{"strace", "-o", log, "-y", "-xx", "-s", "131072", "-e", "trace=" + fileSyscalls}, straceArgs...)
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

// runUnder executes a request with the once command. If tracer is not empty, it is prepended to the
// command line.
func (h *testHost) runUnder(req Request, tracer ...string) runResult {
	path := h.root + ".order"
	if err := req.writeFile(path); err != nil {
		return runResult{err: err}
	}
	return runCommand(append(tracer, programPath("once"), path))
}

func (req Request) writeFile(path string) error {
	data, err := json.Marshal(req)
	if err != nil {
		return err
	}
	return os.WriteFile(path, data, 0o600)
}

func runCommand(argv []string) runResult {
	cmd := exec.Command(argv[0], argv[1:]...)
	// Run one thread at a time, and disable the preemption signals that would interrupt system
	// calls.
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
