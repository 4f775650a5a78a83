// SPDX-License-Identifier: Apache-2.0

package guide

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

const (
	guideDoc        = "../../docs/guide.md"
	operateDoc      = "../../docs/operate.md"
	rollbackHeading = "Way back"
)

// TestMigrationGuideAndRollbacks runs each step of docs/guide.md, rolls it back, and runs it again.
// It then runs the commands of docs/operate.md on the migrated hosts.
func TestMigrationGuideAndRollbacks(t *testing.T) {
	ctx, network, token := startLegacyNetwork(t)
	version, err := network.Tools.Version(ctx)
	must.OK(t, err)
	r := &runner{ctx: ctx, network: network, version: version, legacyToken: token, terminals: map[string]*terminal{}}
	for _, h := range network.Hosts() {
		terminal, err := openTerminal(ctx, h)
		must.OK(t, err)
		r.terminals[h.Name] = terminal
	}
	copyPrograms(ctx, t, network)
	r.logIn(t)
	before := r.takeSnapshot(t)
	for _, s := range parseSections(t, guideDoc) {
		if !t.Run(s.title, func(t *testing.T) { r.runSection(t, s) }) {
			t.FailNow() // later steps depend on this one
		}
	}
	before.wantOpenBaoUnchanged(t, r.takeSnapshot(t))
	r.wantLegacyTokenRevoked(t)
	for _, h := range network.Hosts() {
		r.wantManagedByOmen(t, h)
	}
	for _, s := range parseSections(t, operateDoc) {
		if !t.Run(s.title, func(t *testing.T) { r.runBlocks(t, s.steps) }) {
			t.FailNow()
		}
	}
}

// wantLegacyTokenRevoked checks that OpenBao no longer accepts the token from the legacy renewal
// script.
func (r *runner) wantLegacyTokenRevoked(t *testing.T) {
	t.Helper()
	_, err := r.admin.Logical().WriteWithContext(r.ctx, "auth/token/lookup", map[string]any{"token": r.legacyToken})
	if err == nil || !strings.Contains(err.Error(), "bad token") {
		t.Errorf("lookup of the legacy token: got %v, want a bad token error", err)
	}
}

// wantManagedByOmen checks that the host serves the certificates that omen-agent installed, and
// that the legacy renewal script and its units are gone.
func (r *runner) wantManagedByOmen(t *testing.T, h *testnet.Host) {
	t.Helper()
	if _, err := h.MustRun(r.ctx, "omen-agent", "verify"); err != nil {
		t.Error(err)
	}
	for _, path := range []string{testnet.LegacyScriptFile, testnet.LegacyServiceFile, testnet.LegacyTimerFile} {
		if h.Exists(path) {
			t.Errorf("%s still has %s", h.Name, path)
		}
	}
}

// A section holds the code blocks of one step of a document, and the blocks that roll the step
// back.
type section struct {
	title           string
	steps, rollback []mdtest.Block
}

// parseSections groups the code blocks of a document by section. In docs/operate.md, it keeps only
// the console blocks.
func parseSections(t *testing.T, name string) []section {
	t.Helper()
	text, err := os.ReadFile(name)
	must.OK(t, err)
	var all []section
	for _, b := range mdtest.ParseBlocks(string(text), rollbackHeading) {
		if name == operateDoc && b.Lang != "console" {
			continue // other tests cover these blocks
		}
		if len(all) == 0 || all[len(all)-1].title != b.Section {
			all = append(all, section{title: b.Section})
		}
		s := &all[len(all)-1]
		if b.Part == rollbackHeading {
			s.rollback = append(s.rollback, b)
		} else {
			s.steps = append(s.steps, b)
		}
	}
	return all
}

// A runner executes the commands of a document, as an operator who follows it would.
type runner struct {
	ctx         context.Context
	network     *testnet.Network
	terminals   map[string]*terminal
	admin       *api.Client
	version     string // version of the programs under test
	legacyToken string // token in the legacy renewal script
}

// logIn exports an administrator's token in the terminal on host spire, as step 1 of the guide
// assumes.
func (r *runner) logIn(t *testing.T) {
	t.Helper()
	var err error
	r.admin, err = r.network.Bao.AdminClient(r.ctx)
	must.OK(t, err)
	_, err = r.terminals[testnet.Spire].run("export BAO_TOKEN="+r.admin.Token(), "")
	must.OK(t, err)
}

// runSection runs the steps of a section. If the section has a rollback, runSection also runs the
// rollback, checks that it restores the previous state, and runs the steps again.
func (r *runner) runSection(t *testing.T, s section) {
	if len(s.rollback) == 0 {
		r.runBlocks(t, s.steps)
		return
	}
	before := r.takeSnapshot(t)
	r.runBlocks(t, s.steps)
	if before.equal(r.takeSnapshot(t)) {
		t.Error("the step changes nothing, so its rollback is not tested")
	}
	r.runBlocks(t, s.rollback)
	before.waitUntilServed(r.ctx, t)
	before.wantRestored(t, r.takeSnapshot(t))
	if !t.Failed() {
		r.runBlocks(t, s.steps)
	}
}

func (r *runner) runBlocks(t *testing.T, blocks []mdtest.Block) {
	t.Helper()
	for _, b := range blocks {
		switch b.Lang {
		case "console":
			r.runConsoleBlock(t, b)
		case "toml":
			r.writeFile(t, b)
		default:
			t.Errorf("line %d: unknown block language %q", b.Line, b.Lang)
		}
		if t.Failed() {
			t.FailNow()
		}
	}
}

// runConsoleBlock runs the commands of a block, and compares their output with the samples.
func (r *runner) runConsoleBlock(t *testing.T, b mdtest.Block) {
	t.Helper()
	exchanges, err := mdtest.ParseExchanges(b.Text)
	must.OK(t, err)
	for _, e := range exchanges {
		terminal := r.terminals[e.Host]
		if terminal == nil {
			t.Fatalf("line %d: there is no host %q", b.Line, e.Host)
		}
		res, err := r.runCommand(terminal, strings.ReplaceAll(e.Command, docVersion, r.version))
		must.OK(t, err)
		if wantFailure := strings.Contains(e.Output, "omen-agent: error: "); (res.code != 0) != wantFailure {
			t.Fatalf("line %d: %s# %s\nexited with code %d:\n%s%s", b.Line, e.Host, e.Command, res.code, res.stdout, res.stderr)
		}
		if e.Output == "" {
			continue
		}
		for _, difference := range mdtest.DiffOutput(e.Output, res.visibleOutput()) {
			t.Errorf("line %d: %s# %s: %s", b.Line, e.Host, e.Command, difference)
		}
	}
}

// writeFile writes a block to the host and path that its first line names.
func (r *runner) writeFile(t *testing.T, b mdtest.Block) {
	t.Helper()
	var host, name string
	if _, err := fmt.Sscanf(b.Text, "# %s %s", &host, &name); err != nil {
		t.Fatalf("line %d: the first line does not name a host and a path: %v", b.Line, err)
	}
	h := r.network.Host(strings.TrimSuffix(host, ":"))
	if h == nil {
		t.Fatalf("line %d: there is no host %q", b.Line, host)
	}
	if !filepath.IsAbs(name) {
		name = filepath.Join(homeDir, name)
	}
	must.OK(t, h.WriteFile(name, []byte(adaptConfig(h, b.Text)), 0o644))
}
