// SPDX-License-Identifier: Apache-2.0

package join

import (
	"bytes"
	"log/slog"
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
)

func TestPlanRejectsUnsafeChanges(t *testing.T) {
	root := newRootPEM(t, "root")
	first := newPlan(t, root, root)
	var h *hostState
	var j *Join
	editRole := func() { h.setConfig(t, strings.Replace(h.config.text, `"hosts"`, `"other"`, 1)) }
	offerRole := func() {
		j = h.newJoin(&plan{rawDocument: bytes.Replace(first.rawDocument, []byte(`"hosts"`), []byte(`"other"`), 1)})
	}
	for name, tc := range map[string]struct {
		change  func()
		wantErr string
	}{
		"new role":    {offerRole, ""},
		"edited role": {editRole, "already connects"},
		"edit matches the document": {func() {
			editRole()
			offerRole()
		}, ""},
		"saved document is damaged": {func() {
			offerRole()
			h.document = []byte("{")
		}, "document.json is damaged"},
		"profile file differs": {func() {
			writeFile(t, config.ProfileFile(h.configPath(), "nginx"), "key = 'file'")
			j.Settings = must.Get(settings.Parse("profile.nginx.key = 'auto'"))(t)
		}, "conflicts with fleet.toml"},
		"never joined":           {func() { h.stage = stageNotJoined }, "already connects"},
		"other device":           {func() { j.Device = h.config.tpm.Device + "2" }, "does not match"},
		"same device":            {func() { j.Device = h.config.tpm.Device }, ""},
		"unconstrained root":     {func() { j.Command.Extras = []program.Extra{{Kind: program.Trust}} }, "can sign for any name"},
		"accepted risk":          {func() { j.Command.Extras = []program.Extra{{Kind: program.TrustAnyName}} }, ""},
		"newer document":         {func() { j = h.newJoin(&plan{rawDocument: []byte(`{"version":2}`)}) }, "version 2"},
		"no client CA":           {func() { j.Command.Programs = []string{"verifier"} }, "no CA for Keylime"},
		"update omits a profile": {func() { j.Command.Programs = nil }, ""},
		"first join omits a profile": {func() {
			h.setConfig(t, "[tpm]\nevent_log = \"none\"\n[[certificate]]\nname = \"haproxy\"\nprofile = \"haproxy\"\n")
		}, "does not include that profile"},
	} {
		h = newHostState(t, first)
		j = h.newJoin(first)
		tc.change()
		_, err := j.makePlan(t.Context(), h)
		t.Run(name, func(t *testing.T) { wantError(t, err, tc.wantErr) })
	}
}

func TestHostIsUpToDateOnlyIfItMatchesCommand(t *testing.T) {
	root := newRootPEM(t, "root")
	first := newPlan(t, root, root)
	h := newHostState(t, first)
	for name, change := range map[string]func(*Join){
		"nothing":  func(*Join) {},
		"document": func(j *Join) { j.Command.Digest = joindoc.Digest(nil) },
		"root":     func(j *Join) { j.TrustRoots = []string{joindoc.Digest(nil)} },
		"program":  func(j *Join) { j.Command.Programs = []string{"haproxy"} },
		"extra":    func(j *Join) { j.Command.Extras = []program.Extra{{Kind: program.TrustAnyName}} },
	} {
		j := h.newJoin(first)
		change(j)
		if got := j.changeIfUpToDate(t.Context(), h) != nil; got != (name == "nothing") {
			t.Errorf("%s differs: up to date is %t", name, got)
		}
	}
}

func TestSealPolicyIsWeakenedOnlyAtFirstJoin(t *testing.T) {
	for name, tc := range map[string]struct {
		stage     stage
		table     any
		banks     []string
		wantEdits int
	}{
		"only SHA-1": {banks: []string{"sha1"}, wantEdits: 1},
		"SHA-256":    {banks: []string{"sha1", "sha256"}},
		"joining":    {banks: []string{"sha1"}, stage: stageJoining},
		"joined":     {banks: []string{"sha1"}, stage: stageJoined},
		"configured": {banks: []string{"sha1"}, table: map[string]any{}},
		"no TPM":     {},
	} {
		j := &Join{banks: tc.banks, Log: slog.New(slog.DiscardHandler)}
		current := &currentConfig{tables: map[string]any{"seal": tc.table}, tpm: config.TPM{Device: "unix:" + t.TempDir() + "/no-tpm"}}
		edits, err := j.sealEdits(t.Context(), &hostState{stage: tc.stage, config: current})
		if len(edits) != tc.wantEdits || (err != nil) != (tc.banks == nil) {
			t.Errorf("%s: got %v, %v", name, edits, err)
		}
	}
}

func TestLinkedConfigIsNotEdited(t *testing.T) {
	for _, link := range []func(string, string) error{os.Link, os.Symlink} {
		dir := t.TempDir()
		writeFile(t, dir+"/target.toml", oldConfig)
		must.OK(t, link(dir+"/target.toml", dir+"/agent.toml"))
		_, err := openTestConfigDir(t, dir).readCurrentConfig(dir + "/agent.toml")
		wantError(t, err, "link")
	}
}

func TestInvalidDraftIsNotStaged(t *testing.T) {
	if !nstest.EnterWithoutState(t) {
		return
	}
	root := newRootPEM(t, "root")
	p := newPlan(t, root, root)
	p.configText = "misspelled = 1\n"
	h := &hostState{dir: openTestConfigDir(t, t.TempDir()), config: &currentConfig{mode: 0o600}}
	wantError(t, h.stageFirstJoin(p), "misspelled")
	wantExists(t, h.dir.joinDirPath(), false)
}

func TestJoinToleratesOnlyFailuresOfUnlistedPrograms(t *testing.T) {
	j := &Join{Command: Command{Programs: []string{"nginx"}}}
	c := &config.Config{Certificates: []config.Certificate{{Name: "web", Profile: "nginx"}, {Name: "proxy", Profile: "haproxy"}}}
	for renewed, want := range map[string]bool{"web": true, "proxy": false} {
		if got := j.onlyUnlistedFailed(c, []string{"web", "proxy"}, &agent.Outcome{Renewed: []string{renewed}}); got != want {
			t.Errorf("with %s renewed: got %t", renewed, got)
		}
	}
}
