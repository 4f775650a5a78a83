// SPDX-License-Identifier: Apache-2.0

package crash

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// errnoMessages maps the injected disk errors to their message text.
var errnoMessages = map[string]string{
	"ENOSPC": "no space left on device",
	"EIO":    "input/output error",
	"EROFS":  "read-only file system",
}

// TestInstallSurvivesErrorAtEveryCall fails each file system call of an installation with a disk
// error. It then checks the host's files and runs the next installation.
func TestInstallSurvivesErrorAtEveryCall(t *testing.T) {
	for offset, s := range scenarios {
		t.Run(s.name, func(t *testing.T) {
			b, dir := newTestbed(t, s)
			var cases []errorFault
			for _, c := range b.traceBaseline(t, dir) {
				for _, errno := range []string{"ENOSPC", "EIO", "EROFS"} {
					cases = append(cases, errorFault{c, errno})
				}
			}
			cases = sample(cases, s.stride(strideError), offset)
			runCases(t, dir, cases, b.checkError)
			t.Logf("injected %d errors", len(cases))
		})
	}
}

// TestErrorIsInjectedAfterSlowHookInBaseline numbers the last openat as if the baseline had polled
// its hook far more often than any later run.
func TestErrorIsInjectedAfterSlowHookInBaseline(t *testing.T) {
	b, dir := newTestbed(t, scenario{priorInstalls: 1, generalProfile: true, withHook: true})
	opens := slices.DeleteFunc(b.traceBaseline(t, dir), func(c call) bool { return c.name != "openat" })
	last := opens[len(opens)-1]
	last.ordinal += 1000
	must.OK(t, b.checkError(errorFault{last, "EROFS"}, caseRoot(dir, 0)))
}

type errorFault struct {
	call
	errno string
}

func (f errorFault) String() string { return f.errno + " for " + f.call.String() }

// errHitRuntimeWakeup means that the injected error hit an eventfd write of the Go runtime, which
// then aborts. This can happen because the number of such writes depends on timing.
var errHitRuntimeWakeup = errors.New("the fault hit an eventfd write of the Go runtime")

// callNotMadeError means that the installation ended before the call that should have failed. A run
// can make fewer calls than the baseline, because timing decides the number of the runtime's eventfd
// writes, and how often the installer opens files to poll a hook.
type callNotMadeError struct{ made []call }

func (*callNotMadeError) Error() string { return "the call was not made" }

// checkError injects one fault. It repeats the run if the fault missed the installation's own calls.
func (b *testbed) checkError(fault errorFault, root string) (err error) {
	for range 10 {
		err = b.checkErrorOnce(fault, root)
		if missed, ok := errors.AsType[*callNotMadeError](err); ok {
			// The baseline may have been unusually long, so take the call's number from this run.
			fault.call = fault.lastMatchIn(missed.made)
			continue
		}
		if !errors.Is(err, errHitRuntimeWakeup) {
			return err
		}
	}
	return err
}

func (b *testbed) checkErrorOnce(fault errorFault, root string) (err error) {
	h, err := b.cloneHost(b.baseRoot, root)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, h.destroy()) }()
	r, calls, err := h.trace(h.request(b.nextSet, b.action()), "-e", fmt.Sprintf("inject=%s:error=%s:when=%d", fault.name, fault.errno, fault.ordinal))
	if err != nil {
		return err
	}
	i := slices.IndexFunc(calls, func(traced call) bool {
		return traced.name == fault.name && traced.ordinal == fault.ordinal && traced.errno == fault.errno
	})
	hit := i >= 0
	if hit && calls[i].isRuntimeWakeup() {
		return errHitRuntimeWakeup
	}
	if !hit && !b.withServices {
		return &callNotMadeError{made: calls}
	}
	state, err := b.checkConsistent(h, b.nextSet)
	if err != nil {
		return fmt.Errorf("%w%s", err, r.errorSuffix())
	}
	if err := b.checkErrorReport(fault, r, state, hit); err != nil {
		return err
	}
	if err := b.checkNextInstall(h, h.isVerified(r.stdout)); err != nil {
		return fmt.Errorf("state after the fault: %v; %w%s", state, err, r.errorSuffix())
	}
	return h.checkServedCertificates(b.followUpSet)
}

// checkErrorReport checks the result of an installation with an injected error. If the installation
// failed, it must name the cause, and the certificate set must not be missing or incomplete. If it
// succeeded, the new set must be installed.
func (b *testbed) checkErrorReport(fault errorFault, r runResult, state hostState, hit bool) error {
	switch {
	case r.killed || strings.Contains(r.stderr, "goroutine "):
		return errors.New("the installer crashed" + r.errorSuffix())
	case state.set == nil && b.initialSet() != nil || state.incomplete:
		return fmt.Errorf("the installer left %v%s", state, r.errorSuffix())
	case r.err == nil && b.rollsBack:
		return errors.New("the installation succeeded, want a rollback")
	case r.err == nil && state.set != b.nextSet:
		return fmt.Errorf("the installer reported success, but left %v", state)
	case r.err != nil && hit && !strings.Contains(r.stderr, errnoMessages[fault.errno]) && !b.rollsBack && !b.withServices:
		return errors.New("the error message does not name the cause" + r.errorSuffix())
	}
	return nil
}
