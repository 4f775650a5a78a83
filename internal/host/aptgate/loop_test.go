// SPDX-License-Identifier: Apache-2.0

package aptgate

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/host/wallclock"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/testutil/dpkgtest"
	"funlab.casa/omen/internal/testutil/must"
)

func TestQuietHostMakesNoRequest(t *testing.T) {
	h := newHost(t, checked)
	for range 100 {
		h.loop.apply(News{Gate: h.gate, Digest: h.server.status.Digest})
		h.after(time.Hour)
	}
	if h.server.requests != 0 {
		t.Errorf("%d requests", h.server.requests)
	}
	h.restartDaemon()
	h.wantWrites(0)
}

func TestLoopSendsChangedOrLostList(t *testing.T) {
	file := func(h *testHost) string { return dpkgtest.Build(h.t, "tool", "1") }
	for name, tc := range map[string]struct {
		change func(*testHost)
		want   string
	}{
		"installed": {func(h *testHost) { h.installUnasked(file(h)) }, "tool all 1"},
		"diverted":  {func(h *testHost) { h.Run("dpkg-divert", "--no-rename", "--local", "/usr/bin/x") }, "/usr/bin/x.distrib"},
		"lost": {func(h *testHost) {
			h.server.status = keylimestate.PackageStatus{}
			h.loop.apply(News{Gate: h.gate, Digest: keylimestate.NoList})
		}, "omen-package-list"},
		"after a quarantine": {func(h *testHost) {
			h.server.err = ErrExempt
			h.run("dpkg", "-i", file(h))
			h.after(checkInterval)
			h.server.err = nil
		}, "tool all 1"},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHost(t, checked)
			tc.change(h)
			h.after(time.Minute)
			h.wantWrites(1)
			wantContains(t, h.server.status.List, tc.want)
		})
	}
}

func TestHostNamesItsKernelAfterEachBoot(t *testing.T) {
	h := newHost(t, checked)
	for _, release := range []string{"6.12.9-amd64", "6.1.0-amd64"} {
		h.Write("/proc/sys/kernel/osrelease", release+"\n", 0o444)
		h.restartDaemon()
		wantContains(t, h.server.status.List, "[kernel]\n"+release+"\n")
		must.OK(t, h.allow(dpkgtest.Build(t, "tool", release)))
		wantContains(t, h.server.status.List, "[kernel]\n"+release+"\n[incoming]")
	}
}

func TestHostSendsEarlierControllerOnlyWhatItReads(t *testing.T) {
	h := newHost(t, checked)
	h.Write("/home/ann/job", "#!/bin/sh\n", 0o755)
	h.Write("/var/spool/cron/crontabs/ann", "@weekly /home/ann/job\n", 0o600)
	h.server.format = 0
	h.Write("/proc/sys/kernel/osrelease", "6.1.0-amd64\n", 0o444)
	h.restartDaemon()
	must.OK(t, h.allow(dpkgtest.Build(t, "tool", "1")))
	h.wantWrites(1)
	if list := h.server.list(); list.Kernel != "" || len(list.UserJobs) > 0 {
		t.Errorf("the list is\n%s", list)
	}
}

func TestLoopWaitsForAptAndHook(t *testing.T) {
	dpkgLock := func(name string) func(*testHost) func() {
		return func(h *testHost) func() {
			file := must.Get(os.Create(h.Dir + "/var/lib/dpkg/" + name))(h.t)
			must.OK(h.t, unix.FcntlFlock(file.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK}))
			return func() {
				must.OK(h.t, unix.FcntlFlock(file.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_UNLCK}), file.Close())
			}
		}
	}
	for name, lock := range map[string]func(*testHost) func(){
		"apt": dpkgLock("lock-frontend"), "dpkg": dpkgLock("lock"),
		"hook": func(h *testHost) func() { return must.Get(h.gate.lock(h.t.Context()))(h.t) },
		"apt starts during the read": func(h *testHost) func() {
			var unlock func()
			h.server.before = func() {
				h.server.before = nil
				unlock = dpkgLock("lock-frontend")(h)
			}
			return func() { unlock() }
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHost(t, checked)
			h.installUnasked(dpkgtest.Build(t, "tool", "1"))
			unlock := lock(h)
			h.after(checkInterval)
			h.wantWrites(0)
			unlock()
			h.after(time.Minute)
			h.wantWrites(1)
		})
	}
}

func TestHookListEndsAfterDayOrReboot(t *testing.T) {
	h := newHost(t, checked)
	h.run("dpkg", "-i", dpkgtest.Build(t, "tool", "1"))
	h.after(checkInterval)
	h.wantWrites(1)
	current := must.Get(h.gate.read(t.Context()))(t)
	installed := must.Get(h.gate.System.List(t.Context()))(t)
	if list := forCheckedHost(installed, current, time.Now().Add(wallclock.Uptime())); len(list.Incoming) > 0 {
		t.Error("a list from before the boot is kept")
	}
	h.after(hookListLifetime)
	h.wantWrites(2)
	wantContains(t, h.server.status.List, "[installed]\ntool all 1\n")
}

func TestLoopKeepsWhatHookHasNamed(t *testing.T) {
	h := newHost(t, checked)
	must.OK(t, h.allow(dpkgtest.Build(t, "next", "1")))
	h.Run("dpkg-divert", "--no-rename", "--local", "/usr/bin/x")
	h.after(checkInterval)
	h.wantWrites(2)
	wantContains(t, h.server.status.List, "[incoming]\nnext all 1")
}

func TestRemovedUnknownPackageLeavesHookList(t *testing.T) {
	h := newHost(t, checked)
	h.server.refuseUnknown("unknown")
	h.installUnasked(dpkgtest.Build(t, "unknown", "1"))
	h.run("dpkg", "-i", dpkgtest.Build(t, "tool", "1"))
	h.run("dpkg", "--purge", "unknown")
	h.after(checkInterval)
	if installed := h.server.list().Installed; len(installed) != 1 || installed[0].Name != "tool" {
		t.Errorf("the list names %v", installed)
	}
}

func TestHostConsentsToAssignment(t *testing.T) {
	h := newHost(t, keylimestate.StageReboot)
	h.Write("/etc/cron.weekly/x", "#!/bin/sh\n", 0o755)
	want := func(stage keylimestate.Stage, isReady, needsAnswer bool, strays ...string) {
		t.Helper()
		h.server.stage = stage
		h.after(maxSyncInterval)
		if list := h.server.list(); list.Ready != isReady || MayBeChecked(h.Dir) != needsAnswer || !slices.Equal(list.Strays, strays) {
			t.Fatalf("in the stage %s, apt needs an answer: %v, and the list is\n%s", stage, MayBeChecked(h.Dir), list)
		}
	}
	want(keylimestate.StageReboot, false, false) // no search yet
	h.server.before = func() {
		if h.server.writes == 0 && h.server.requests > 3 && !MayBeChecked(h.Dir) {
			t.Error("the host sends a ready list before it has saved that")
		}
	}
	want(keylimestate.StageAssigning, true, true, "/etc/cron.weekly/x")
	want(keylimestate.StageUnlisted, false, true, "/etc/cron.weekly/x")
	h.server.isSilent = true
	want(keylimestate.StageUnlisted, false, true, "/etc/cron.weekly/x") // the controller may still have the ready list
	h.server.isSilent = false
	want(keylimestate.StageUnlisted, false, false, "/etc/cron.weekly/x")

	must.OK(t, os.Remove(h.Dir+"/etc/cron.weekly/x"))
	want(keylimestate.StageUnlisted, false, false)
	h.Write("/etc/cron.weekly/y", "#!/bin/sh\n", 0o755)
	want(keylimestate.StageUnlisted, false, false)
	want(keylimestate.StageAssigning, true, true, "/etc/cron.weekly/y")
	writes := h.server.writes
	want(checked, true, true, "/etc/cron.weekly/y")
	h.wantWrites(writes)
}

func TestRootsJobHoldsBackPolicyAndUsersJobDoesNot(t *testing.T) {
	h := newHost(t, keylimestate.StageReboot)
	for _, name := range []string{"/root/job", "/home/ann/job", "/home/ann/other"} {
		h.Write(name, "#!/bin/sh\n", 0o755)
	}
	h.Write("/var/spool/cron/crontabs/root", "@weekly /root/job\n", 0o600)
	h.Write("/var/spool/cron/crontabs/ann", "@weekly /home/ann/job\n", 0o600)
	h.server.stage = keylimestate.StageAssigning
	h.server.unlisted = "/root/job"
	want := func(isReady bool, userJob string) {
		t.Helper()
		for range 3 {
			h.after(maxSyncInterval)
		}
		if list := h.server.list(); list.Ready != isReady || !slices.Equal(list.UserJobs, []string{userJob}) {
			t.Fatalf("the list is\n%s", list)
		}
	}
	want(false, "/home/ann/job")
	h.Write("/var/spool/cron/crontabs/root", "", 0o600)
	want(true, "/home/ann/job")

	writes := h.server.writes
	h.Write("/var/spool/cron/crontabs/ann", "@weekly /home/ann/other\n", 0o600)
	want(true, "/home/ann/job")
	h.wantWrites(writes)

	h.server.stage = checked
	want(false, "/home/ann/other")
	must.OK(t, h.allow(dpkgtest.Build(t, "tool", "1")))
	want(false, "/home/ann/other")
}

func TestHostIsReadyOnlyAfterAllStraysHavePassed(t *testing.T) {
	h := newHost(t, keylimestate.StageReboot)
	for i := range 5*packagelist.MaxStrays + 1 {
		h.Write(fmt.Sprintf("/opt/app/%04d", i), "#!/bin/sh\n", 0o755)
	}
	h.server.stage = keylimestate.StageAssigning
	// The host must get through its six lists without slowing down, and then stop at the unlisted path.
	runUntilStable := func(unlisted string) packagelist.List {
		h.server.unlisted = unlisted
		h.after(maxSyncInterval)
		for range 8 {
			h.after(checkInterval)
		}
		return h.server.list()
	}
	for _, unlisted := range []string{"/opt/app/0900", "/opt/app/0100"} { // the second change drops a path that had passed
		if list := runUntilStable(unlisted); list.Ready || !slices.Contains(list.Strays, unlisted) || MayBeChecked(h.Dir) {
			t.Fatalf("the additions lack %s, but the list is\n%s", unlisted, list)
		}
	}
	if list := runUntilStable(""); !list.Ready || !slices.Equal(list.Strays, []string{"/opt/app/1000"}) {
		t.Fatalf("the additions are complete, but the list is\n%s", list)
	}
	writes := h.server.writes
	runUntilStable("")
	h.wantWrites(writes)
}

func TestHookWithdrawsConsent(t *testing.T) {
	h := newHost(t, keylimestate.StageAssigning)
	h.server.refuseUnknown("unknown")
	h.run("dpkg", "-i", dpkgtest.Build(t, "unknown", "1"))
	if list := h.server.list(); list.Ready || len(list.Incoming) != 1 {
		t.Errorf("the controller may still assign a policy for\n%s", list)
	}
}

func TestWaitingHostPollsLessAndLess(t *testing.T) {
	for _, err := range []error{nil, errSealed} {
		h := newHost(t, keylimestate.StageReboot)
		h.server.err = err
		for range 120 {
			h.after(time.Minute)
		}
		if h.server.requests < 12 || h.server.requests > 30 {
			t.Errorf("%v: %d requests in two hours", err, h.server.requests)
		}
	}
}

func TestRunSendsListWhenSettingArrives(t *testing.T) {
	h := newHost(t, checked)
	h.server.status = keylimestate.PackageStatus{}
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	h.server.before = func() {
		if h.server.requests == 2 {
			stop()
		}
	}
	loop := NewLoop()
	loop.Observe(News{})
	loop.Observe(News{Gate: h.gate})
	loop.Run(ctx)
	h.wantWrites(1)
}

func TestSampleStraysPrefersEtcAndSpreads(t *testing.T) {
	paths := []string{"/opt/" + string(make([]byte, packagelist.MaxPathLength))}
	for i := range 2 * packagelist.MaxStrays {
		paths = append(paths, fmt.Sprint("/opt/app/", i))
	}
	paths = append(paths, "/usr/local/bin/tool", "/etc/cron.daily/a", "/etc/cron.daily/b")
	sample, hasMore := sampleStrays(paths)
	want := []string{"/etc/cron.daily/a", "/etc/cron.daily/b", "/opt/app/0", "/usr/local/bin/tool"}
	if !hasMore || len(sample) != packagelist.MaxStrays || !slices.Equal(sample[:4], want) {
		t.Errorf("got %d paths, starting with %q; more: %v", len(sample), sample[:4], hasMore)
	}
}

func TestLastingFailureToSendListIsReported(t *testing.T) {
	for want, err := range map[string]error{
		"the list is too long": FinalError{errors.New("the list is too long")},
		"":                     errSealed, // an outage has its own alarm
	} {
		h := newHost(t, checked)
		wantFailure := func(want string) {
			t.Helper()
			if got := SendFailure(h.Dir); got != want {
				t.Errorf("got the failure %q, want %q", got, want)
			}
		}
		for _, end := range []error{nil, ErrExempt} {
			h.server.err = err
			h.restartDaemon()
			wantFailure("")
			h.after(maxSyncInterval)
			wantFailure(want)
			h.server.err = end
			h.restartDaemon()
			wantFailure("")
		}
	}
}
