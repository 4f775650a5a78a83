// SPDX-License-Identifier: Apache-2.0

//go:build long

package crash

import (
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/autounseal"
	"funlab.casa/omen/internal/testutil/must"
)

const (
	unsealOldUnit = "openbao.service"
	unsealNewUnit = "secrets.service"
	unsealDropIn  = "/etc/systemd/system/omen-auto-unseal.service.d/openbao.conf"

	// unsealSyscalls extends fileSyscalls with system calls whose failure could be mistaken for a missing
	// file.
	unsealSyscalls = fileSyscalls + ",newfstatat,getdents64,flock"
)

func unsealWantsSymlink(unit string) string {
	return "/etc/systemd/system/" + unit + ".wants/omen-auto-unseal.service"
}

// An unsealScenario describes one run of "omen auto-unseal".
type unsealScenario struct {
	name string
	// configured is true if the old key shares are already stored for unsealOldUnit before the run.
	configured bool
	// unit is the systemd unit for which the run stores the new key shares. If it is empty, the run
	// turns auto-unseal off.
	unit string
}

// An unsealFault is a SIGKILL or an error, injected at one system call or one invocation of
// systemctl.
type unsealFault struct {
	call          call
	errno         string // error to inject, or "" for SIGKILL
	systemctlCall int    // 1-based systemctl invocation, or 0 for a system call
}

func (f unsealFault) String() string {
	kind := f.errno
	if kind == "" {
		kind = "kill"
	}
	if f.systemctlCall > 0 {
		return fmt.Sprintf("%s at call %d of systemctl", kind, f.systemctlCall)
	}
	return fmt.Sprintf("%s at %s %d %s", kind, f.call.name, f.call.ordinal, callTarget(f.call))
}

// callTarget returns the paths in the arguments of c, relative to the root directory and with
// process IDs masked.
func callTarget(c call) string {
	var paths []string
	for _, arg := range c.args {
		if path, ok := strings.CutPrefix(arg, c.root+"/"); ok {
			paths = append(paths, regexp.MustCompile(`new-\d+`).ReplaceAllString(path, "new-PID"))
		}
	}
	return strings.Join(paths, ", ")
}

// TestAutoUnsealSurvivesFaults kills each auto-unseal operation before every system call that
// changes the disk, and fails each of its file system calls with EIO. It also injects both faults
// at each invocation of systemctl.
func TestAutoUnsealSurvivesFaults(t *testing.T) {
	for offset, s := range []unsealScenario{
		{name: "setup", unit: unsealOldUnit},
		{name: "replace", configured: true, unit: unsealOldUnit},
		{name: "other-unit", configured: true, unit: unsealNewUnit},
		{name: "off", configured: true},
	} {
		t.Run(s.name, func(t *testing.T) {
			r := &unsealRun{unsealScenario: s, unsealNode: newUnsealNode(t)}
			r.baseRoot = r.newRoot("base", unsealOldUnit, unsealNewUnit)
			if s.configured {
				must.OK(r.t, r.runInProcess(r.baseRoot, unsealOldUnit, r.oldSharesFile()))
			}
			cases := sample(r.listFaults(), strideKill, offset)
			for _, fault := range cases {
				if err := r.checkFault(fault); err != nil {
					t.Errorf("%v: %v", fault, err)
				}
			}
			t.Logf("%d faults", len(cases))
		})
	}
}

// An unsealRun repeats a scenario on copies of one root directory.
type unsealRun struct {
	unsealScenario
	*unsealNode
	baseRoot string
}

func (r *unsealRun) sharesFile() string {
	if r.unit == "" {
		return ""
	}
	return r.newSharesFile()
}

// trace runs the scenario under strace on a fresh copy of the base root directory.
func (r *unsealRun) trace(env []string, options ...string) (root string, outcome runResult, calls []call) {
	r.t.Helper()
	r.unsealManually()
	root = r.copyRoot(r.baseRoot, "machine")
	self, err := os.Executable()
	must.OK(r.t, err)
	env = append(env, "MACHINE="+root)
	for _, name := range []string{"BAO_ADDR", "BAO_CACERT", "BAO_TOKEN"} {
		env = append(env, name+"="+os.Getenv(name))
	}
	outcome = runCommand(slices.Concat(
		[]string{"env"}, env,
		[]string{"strace", "-o", root + ".log", "-y", "-xx", "-s", "131072", "-e", "trace=" + unsealSyscalls}, options,
		[]string{self, unsealModeArg, root, r.unit, r.device, r.sharesFile()},
	))
	log, err := os.ReadFile(root + ".log")
	must.OK(r.t, err)
	calls, err = parseStraceLog(string(log))
	must.OK(r.t, err)
	for i := range calls {
		calls[i].root = root
	}
	return root, outcome, calls
}

// listFaults runs the scenario without a fault, and derives the faults to inject from its calls.
func (r *unsealRun) listFaults() (cases []unsealFault) {
	r.t.Helper()
	root, outcome, calls := r.trace(nil)
	must.OK(r.t, outcome.err)
	must.OK(r.t, r.checkComplete(root))
	for _, c := range calls {
		if callTarget(c) == "" {
			continue
		}
		cases = append(cases, unsealFault{call: c, errno: "EIO"})
		if c.mutates() && !slices.Contains([]string{"newfstatat", "getdents64", "flock"}, c.name) {
			cases = append(cases, unsealFault{call: c})
		}
	}
	if len(cases) < 20 {
		r.t.Fatalf("only %d faults: strace does not see the operation", len(cases))
	}
	log, err := os.ReadFile(root + ".systemctl")
	must.OK(r.t, err)
	for i := range strings.Count(string(log), "\n") {
		cases = append(cases, unsealFault{systemctlCall: i + 1, errno: "EIO"}, unsealFault{systemctlCall: i + 1})
	}
	return cases
}

// inject runs the scenario with fault f. If the fault hits the wrong write call, inject corrects
// the call's ordinal and repeats the run. That can happen because strace selects calls by ordinal,
// and the Go runtime makes a varying number of eventfd writes.
func (r *unsealRun) inject(f unsealFault) (root string, outcome runResult, calls []call) {
	r.t.Helper()
	if f.systemctlCall > 0 {
		action := "kill -KILL $PPID; exit 1"
		if f.errno != "" {
			action = "echo '" + errnoMessages[f.errno] + "' >&2; exit 1"
		}
		return r.trace([]string{fmt.Sprint("FAULT_AT=", f.systemctlCall), "FAULT=" + action})
	}
	action := "signal=KILL"
	if f.errno != "" {
		action = "error=" + f.errno
	}
	ordinal := f.call.ordinal
	for range 100 {
		root, outcome, calls = r.trace(nil, "-e", fmt.Sprintf("inject=%s:%s:when=%d", f.call.name, action, ordinal))
		matching := slices.DeleteFunc(slices.Clone(calls), func(c call) bool {
			return c.name != f.call.name || callTarget(c) != callTarget(f.call)
		})
		if slices.ContainsFunc(matching, func(c call) bool { return c.ordinal == ordinal }) {
			return root, outcome, calls
		}
		if f.call.name != "write" {
			break
		}
		// Each file is written only once, so the first match is the intended call.
		if len(matching) > 0 {
			ordinal = matching[0].ordinal
		} else {
			ordinal++
		}
	}
	r.t.Fatalf("%v: the call was not made", f)
	return "", runResult{}, nil
}

// checkFault injects one fault and checks the resulting state. It then checks that the operator can
// either repeat the operation or turn auto-unseal off.
func (r *unsealRun) checkFault(f unsealFault) error {
	root, outcome, calls := r.inject(f)
	if err := r.checkNoPlaintext(root, outcome, calls); err != nil {
		return err
	}
	if err := r.checkMessage(root, f, outcome); err != nil {
		return fmt.Errorf("%w%s", err, outcome.errorSuffix())
	}
	if err := r.checkStoredShares(root); err != nil {
		return fmt.Errorf("%w%s", err, outcome.errorSuffix())
	}
	disabledRoot := r.copyRoot(root, "removed")
	if err := r.runInProcess(disabledRoot, "", ""); err != nil {
		return fmt.Errorf("turn auto-unseal off afterwards: %w", err)
	}
	if leftovers := r.readFiles(disabledRoot); len(leftovers) > 0 {
		return fmt.Errorf("turning auto-unseal off afterwards leaves %q", slices.Sorted(maps.Keys(leftovers)))
	}
	if err := r.runInProcess(root, r.unit, r.sharesFile()); err != nil {
		return fmt.Errorf("repeat the operation: %w", err)
	}
	return r.checkComplete(root)
}

// checkNoPlaintext checks that no key share appears in the output, in the files, or in any data
// that was written to a file.
func (r *unsealRun) checkNoPlaintext(root string, outcome runResult, calls []call) error {
	contents := slices.AppendSeq([]string{outcome.stdout, outcome.stderr}, maps.Values(r.readFiles(root)))
	for _, c := range calls {
		if c.name == "write" && strings.HasPrefix(c.args[0], "/") {
			contents = append(contents, c.args[1])
		}
	}
	haystack := strings.Join(contents, "\n")
	for i, share := range r.keys.Keys {
		raw, err := hex.DecodeString(share)
		must.OK(r.t, err)
		if strings.Contains(haystack, share) || strings.Contains(haystack, string(raw)) || strings.Contains(haystack, r.keys.KeysB64[i]) {
			return errors.New("a key share appears in plaintext")
		}
	}
	return nil
}

// checkMessage checks that the exit status and error message agree with the actual state of the
// host.
func (r *unsealRun) checkMessage(root string, f unsealFault, outcome runResult) error {
	stderrHas := func(substr string) bool { return strings.Contains(outcome.stderr, substr) }
	files := r.readFiles(root)
	_, stored := files[autounseal.SharesPath]
	switch {
	case f.errno == "" && !outcome.killed:
		return errors.New("the process was not killed")
	case f.errno == "":
		return nil
	case outcome.killed || stderrHas("goroutine "):
		return errors.New("the process crashed")
	case outcome.err == nil && f.call.isSync():
		return errors.New("the operation reported success although a change may not be durable")
	case outcome.err == nil:
		return r.checkComplete(root)
	case !stderrHas(errnoMessages[f.errno]):
		return errors.New("the error message does not name the cause")
	case (stderrHas("OpenBao is unsealed") || stderrHas("OpenBao is still unsealed")) && r.isSealed(), stderrHas("OpenBao is sealed") && !r.isSealed():
		return errors.New("the message is wrong about the seal")
	case r.isSealed() && !stderrHas("OpenBao is sealed") && !stderrHas("OpenBao may be sealed"):
		return errors.New("the message does not say that OpenBao is sealed now")
	case stderrHas("nothing was changed") && !maps.Equal(files, r.readFiles(r.baseRoot)):
		return errors.New("files were changed")
	case stderrHas("the key shares are deleted") && stored:
		return errors.New("the key shares are still stored")
	}
	return nil
}

// checkStoredShares checks that the stored key shares unseal OpenBao. An interrupted replacement of
// the shares must not leave the host without shares, or without the files that start the
// auto-unseal unit.
func (r *unsealRun) checkStoredShares(root string) error {
	files := r.readFiles(root)
	if r.configured && r.unit == unsealOldUnit {
		for path := range r.readFiles(r.baseRoot) {
			if _, ok := files[path]; !ok {
				return fmt.Errorf("%s is gone", path)
			}
		}
	}
	if _, stored := files[autounseal.SharesPath]; !stored && (!r.configured || r.unit == "") {
		return nil
	}
	if err := r.checkUnsealsAtStart(root); err != nil {
		return fmt.Errorf("the stored shares do not unseal OpenBao: %w", err)
	}
	return nil
}

// checkComplete checks that root contains exactly the files that a successful operation leaves.
func (r *unsealRun) checkComplete(root string) error {
	files := r.readFiles(root)
	var want []string
	if r.unit != "" {
		want = []string{autounseal.SharesPath, unsealDropIn, unsealWantsSymlink(r.unit)}
		slices.Sort(want)
	}
	if got := slices.Sorted(maps.Keys(files)); !slices.Equal(got, want) {
		return fmt.Errorf("the files are %q, want %q", got, want)
	}
	if r.unit == "" {
		return nil
	}
	if files[autounseal.SharesPath] == r.readFiles(r.baseRoot)[autounseal.SharesPath] {
		return errors.New("the old shares are still stored")
	}
	if !strings.Contains(files[unsealDropIn], "BindsTo="+r.unit+"\n") {
		return fmt.Errorf("the drop-in is %q", files[unsealDropIn])
	}
	return nil
}
