// SPDX-License-Identifier: Apache-2.0

package aptgate

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/dpkg"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/testutil/dpkgtest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

const checked = keylimestate.StageChecked

var errSealed = &bao.Error{Kind: bao.KindSealed}

// The test makes the calls of unattended-upgrades: it downloads everything, and then installs in steps.
func TestUnattendedUpgradeWritesListOnce(t *testing.T) {
	h := newHost(t, checked)
	h.Publish("1", "first", "second", "old-kernel")
	h.run("apt-get", "install", "first", "second", "old-kernel")
	h.restartDaemon()
	h.Publish("2", "first", "second", "new-kernel")
	h.server.writes = 0

	h.run("apt-get", "install", "--download-only", "first", "second", "new-kernel")
	for _, step := range [][]string{{"install", "first"}, {"install", "second"}, {"install", "new-kernel"}, {"purge", "old-kernel"}} {
		h.run("apt-get", step...)
		h.after(checkInterval)
		if step[1] == "second" { // an upgrade of omen-agent restarts it
			h.restartDaemon()
		}
	}
	h.after(time.Minute)
	t.Logf("list writes: %d", h.server.writes)
	h.wantWrites(1)
	if !h.Has("new-kernel") || h.Has("old-kernel") {
		t.Error("apt has not finished")
	}
}

func TestLaterStepsNeedNoOpenBao(t *testing.T) {
	h := newHost(t, checked)
	h.Publish("1", "openbao", "other", "unknown")
	h.server.refuseUnknown("unknown")
	h.run("apt-get", "install", "--download-only", "openbao", "other", "unknown")
	h.run("apt-get", "install", "openbao")
	h.server.err = errSealed
	h.run("apt-get", "install", "other")
	wantContains(t, h.try("", "apt-get", "install", "unknown"), "sealed")
}

func TestAllowanceEnds(t *testing.T) {
	for name, end := range map[string]func(*testHost){
		"with the next list": func(h *testHost) { h.after(hookListLifetime); h.restartDaemon() },
		"after an hour": func(h *testHost) {
			r := loadRecord(h.Dir)
			r.Allowed.Time = r.Allowed.Time.Add(-allowanceLifetime)
			must.OK(h.t, r.save())
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHost(t, checked)
			file := dpkgtest.Build(t, "tool", "1")
			must.OK(t, h.allow(file))
			end(h)
			h.server.err = errSealed
			wantContains(t, h.allow(file), "sealed")
		})
	}
}

func TestRefusalInstallsNothingAndRaisesAlarm(t *testing.T) {
	h := newHost(t, checked)
	h.server.refuseUnknown("unknown")
	h.Publish("1", "known", "unknown")
	wantContains(t, h.try("", "apt-get", "install", "known", "unknown"), "unknown 1 is in no signed package source")
	if h.Has("known") || h.Has("unknown") {
		t.Error("apt has installed a package")
	}
	wantContains(t, h.log.String(), "for Keylime's verifier to allow 2 packages")
	wantContains(t, h.alarm(), "unknown 1 is in no signed")
	if LastRefusal(h.Dir, time.Now().Add(refusalLifetime)) != "" {
		t.Error("the alarm does not expire")
	}
	must.OK(t, h.allow())
	wantContains(t, h.alarm(), "unknown") // a removal does not end it

	h.run("apt-get", "install", "known") // the refused file is still in apt's cache
	if h.alarm() != "" {
		t.Errorf("the alarm remains: %s", h.alarm())
	}
	h.Env = append(h.Env, "OMEN_ALLOW_PACKAGES=1")
	h.run("apt-get", "install", "unknown")
}

func TestRetryAfterRefusalGetsNewAnswer(t *testing.T) {
	h := newHost(t, checked)
	file := dpkgtest.Build(t, "tool", "1")
	h.server.refuseUnknown("tool")
	wantContains(t, errhint.Of(h.allow(file)), "OMEN_ALLOW_PACKAGES=1")
	refusedList := h.server.list().Time
	h.server.refuse = func(list packagelist.List, _ packagelist.Package) keylimestate.RefusalReason {
		if list.Time.Equal(refusedList) { // the controller does not reconsider an unchanged list
			return keylimestate.RefusedUnknown
		}
		return ""
	}
	must.OK(t, h.allow(file))
}

func TestDpkgAsksForItsFiles(t *testing.T) {
	h := newHost(t, checked)
	h.server.refuseUnknown("unknown")
	dir := t.TempDir()
	data := must.Get(os.ReadFile(dpkgtest.Build(t, "unknown", "1")))(t)
	must.OK(t, os.MkdirAll(dir+"/tree/below", 0o755), os.Mkdir(dir+"/links", 0o755), os.Symlink("../tree", dir+"/links/tree"))
	const oddName = "-a 'b' $(c)\n"
	for _, name := range []string{"tree/below/x.deb", oddName} {
		must.OK(t, os.WriteFile(filepath.Join(dir, name), data, 0o644))
	}
	for _, args := range [][]string{
		{"-i", dir + "/tree/below/x.deb"}, {"--unpack", "tree/below/x.deb"}, {"-i", "--", oddName}, {"-iR", "tree"},
		{"--abort-after", "5", "--recursive", "--unpack", "links"},
	} {
		wantContains(t, h.try(dir, "dpkg", args...), "unknown 1 is in no signed package source")
	}
	if h.Has("unknown") {
		t.Error("dpkg has installed the package")
	}
	h.run("dpkg", "-i", dpkgtest.Build(t, "known", "1"))
	wantContains(t, h.try(dir, "dpkg", "-i", "missing.deb"), "cannot access archive")
	if h.alarm() != "" {
		t.Errorf("a typo has raised the alarm %s", h.alarm())
	}
	other := dpkgtest.NewRoot(t, t.TempDir())
	h.run("dpkg", "--root="+other.Dir, "-i", dir+"/tree/below/x.deb")
}

func TestRemovalNeedsNoOpenBao(t *testing.T) {
	h := newHost(t, checked)
	h.installUnasked(dpkgtest.Build(t, "first", "1"), dpkgtest.Build(t, "second", "1"))
	h.run("apt-get", "purge", "first")
	h.run("dpkg", "--remove", "second")
	if h.server.requests != 0 || h.Has("first") || h.Has("second") {
		t.Errorf("%d requests", h.server.requests)
	}
}

func TestHookWithoutAnswer(t *testing.T) {
	isSealed := func(h *testHost) { h.server.err = errSealed }
	isSilent := func(h *testHost) {
		h.server.isSilent = true
		h.server.status.Answer.Detail = "the mirror is down"
		h.server.before = func() {
			if h.server.writes > 0 {
				h.server.err = context.DeadlineExceeded
			}
		}
	}
	for name, tc := range map[string]struct {
		stage   keylimestate.Stage
		prepare func(*testHost)
		want    string
	}{
		"checked and sealed":      {checked, isSealed, "sealed"},
		"about to be checked":     {keylimestate.StageAssigning, isSealed, "sealed"},
		"unchecked and sealed":    {keylimestate.StageUnlisted, isSealed, "<nil>"},
		"unchecked, no answer":    {keylimestate.StageReboot, isSilent, "<nil>"},
		"unchecked, unknown file": {keylimestate.StageReboot, func(h *testHost) { h.server.refuseUnknown("tool") }, "<nil>"},
		"quarantined":             {checked, func(h *testHost) { h.server.err = ErrExempt }, "<nil>"},
		"checked, lost contact":   {checked, isSilent, "deadline exceeded"},
		"checked since last seen": {keylimestate.StageReboot, func(h *testHost) { h.server.stage = checked; h.server.refuseUnknown("tool") }, "no signed"},
		"damaged record":          {keylimestate.StageReboot, func(h *testHost) { isSealed(h); h.Write(stateDir+"/"+recordName, "{", 0o600) }, "sealed"},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHost(t, tc.stage)
			tc.prepare(h)
			wantContains(t, h.allow(dpkgtest.Build(t, "tool", "1")), tc.want)
			if hasAlarm := h.alarm() != ""; hasAlarm == (tc.want == "<nil>") {
				t.Errorf("alarm: %q", h.alarm())
			}
		})
	}
}

func TestWaitEndsWithControllersReason(t *testing.T) {
	h := newHost(t, checked)
	h.server.isSilent = true
	h.server.status.Answer.Detail = "the mirror is down"
	q := &request{Gate: h.gate, record: loadRecord(h.Dir), limits: h.limits}
	ctx, expire := context.WithCancel(t.Context())
	h.server.before = func() {
		if h.server.requests == 5 {
			expire()
		}
	}
	err := q.run(ctx, []string{dpkgtest.Build(t, "tool", "1")})
	wantContains(t, err, "has not allowed tool 1 within")
	wantContains(t, err, "the mirror is down")
	if count := strings.Count(h.log.String(), "the mirror is down"); count != 1 {
		t.Errorf("the hook has given the reason %d times", count)
	}
}

func TestHookOutlastsOutageAndLostList(t *testing.T) {
	h := newHost(t, checked)
	h.limits.outage = time.Minute
	h.server.before = func() {
		h.server.err = nil
		switch h.server.requests {
		case 1, 3, 5:
			h.server.err = errors.New("the TPM is busy")
		case 6:
			h.server.status.Digest = ""
		}
	}
	must.OK(t, h.allow(dpkgtest.Build(t, "tool", "1")))
	h.wantWrites(2)
}

func TestUnreadableFileStopsOnlyCheckedHost(t *testing.T) {
	for stage, want := range map[keylimestate.Stage]string{checked: "dpkg-deb", keylimestate.StageReboot: "<nil>"} {
		h := newHost(t, stage)
		h.Write("x.deb", "not a package", 0o644)
		wantContains(t, h.allow(h.Dir+"/x.deb"), want)
	}
}

// fillCache puts the files of that many new packages into apt's cache.
func (h *testHost) fillCache(count int) {
	for i := range count {
		h.Write(fmt.Sprintf("/var/cache/apt/archives/cached%d_1_all.deb", i), fmt.Sprint(i), 0o644)
	}
}

// fillDatabase makes dpkg believe that it has that many packages.
func (h *testHost) fillDatabase(count int) {
	var status strings.Builder
	for i := range count {
		fmt.Fprintf(&status, "Package: filler%d\nStatus: install ok installed\nArchitecture: all\nVersion: 1\nMaintainer: a\nDescription: a\n\n", i)
	}
	h.Write("/var/lib/dpkg/status", status.String(), 0o644)
}

func TestLimitsDoNotBlockApt(t *testing.T) {
	overLimit := func(list packagelist.List, _ packagelist.Package) keylimestate.RefusalReason {
		if len(list.Incoming) > 1 {
			return keylimestate.RefusedLimit
		}
		return ""
	}
	const full = packagelist.MaxLines - 5 // an incoming package would make the list one line too long
	for name, tc := range map[string]struct {
		prepare func(*testHost)
		install string
		want    string
	}{
		"many unknown files in the cache":  {func(h *testHost) { h.fillCache(30); h.server.refuseUnknown("cached") }, "tool", "<nil>"},
		"they hide a refusal":              {func(h *testHost) { h.fillCache(30); h.server.refuseUnknown("") }, "tool", "tool 2 is in no signed"},
		"many unknown installed packages":  {func(h *testHost) { h.fillDatabase(30); h.server.refuseUnknown("filler") }, "tool", "<nil>"},
		"the cache exceeds the downloads":  {func(h *testHost) { h.fillCache(1); h.server.refuse = overLimit }, "tool", "<nil>"},
		"the cache exceeds the list":       {func(h *testHost) { h.fillCache(30); h.fillDatabase(full - 20) }, "tool", "<nil>"},
		"a new package with the full list": {func(h *testHost) { h.fillDatabase(full) }, "tool", "would exceed 5000 lines"},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHost(t, checked)
			tc.prepare(h)
			wantContains(t, h.allow(dpkgtest.Build(t, tc.install, "2")), tc.want)
		})
	}
}

func TestUpgradeWithFullListOmitsReplacedVersions(t *testing.T) {
	h := newHost(t, checked)
	h.fillDatabase(packagelist.MaxLines - 6) // two incoming packages would make the list one line too long
	must.OK(t, h.allow(dpkgtest.Build(t, "filler1", "2"), dpkgtest.Build(t, "filler2", "2")))
	if !h.server.list().Partial {
		t.Error("the controller may prune the programs that the upgrade still needs")
	}
}

// While one of its sources is down, the tenant's host can neither allow nor refuse a package that it does not know.
func TestUndecidedFileInCacheDoesNotBlockApt(t *testing.T) {
	for _, isListStored := range []bool{false, true} {
		h := newHost(t, checked)
		h.limits.otherFiles = time.Millisecond
		h.limits.answer = 20 * time.Second
		h.fillCache(1)
		file := dpkgtest.Build(t, "tool", "1")
		h.server.before = func() { h.server.isSilent = len(h.server.list().Incoming) > 1 }
		if isListStored { // by a call that the user has interrupted
			incoming := append(h.gate.System.Downloaded(t.Context(), nil, time.Now()), must.Get(dpkg.Describe(t.Context(), file))(t))
			must.Get(h.gate.write(t.Context(), loadRecord(h.Dir), packagelist.List{Incoming: incoming}))(t)
		}
		must.OK(t, h.allow(file))
		h.wantWrites(2)
	}
}

func TestFailingDownloadOfOtherFileCostsNoWait(t *testing.T) {
	h := newHost(t, checked)
	h.limits.otherFiles = time.Hour
	h.fillCache(1)
	h.server.before = func() {
		h.server.isSilent = len(h.server.list().Incoming) > 1
		h.server.status.Answer.Downloads = keylimestate.DownloadsFailing
	}
	must.OK(t, h.allow(dpkgtest.Build(t, "tool", "1")))
	h.wantWrites(2)
}

func TestWaitNamesOutageOfVerifier(t *testing.T) {
	h := newHost(t, checked)
	var log strings.Builder
	h.gate.Log = slog.New(slog.NewTextHandler(&log, nil))
	h.server.status.Outage = "cannot read the verifier"
	h.server.before = func() { h.server.isSilent = !strings.Contains(log.String(), h.server.status.Outage) }
	must.OK(t, h.allow(dpkgtest.Build(t, "tool", "1")))
}
