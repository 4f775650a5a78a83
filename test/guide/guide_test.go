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

// TestMigrationGuideAndRollbacks does what docs/guide.md says: each step, its way back, and the step again.
// Then the hosts are operated as docs/operate.md says.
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
			t.FailNow() // what comes after stands on it
		}
	}
	before.wantUntouched(t, r.takeSnapshot(t))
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

// wantLegacyTokenRevoked wants OpenBao to know nothing of the token that was in the script.
func (r *runner) wantLegacyTokenRevoked(t *testing.T) {
	t.Helper()
	_, err := r.admin.Logical().WriteWithContext(r.ctx, "auth/token/lookup", map[string]any{"token": r.legacyToken})
	if err == nil || !strings.Contains(err.Error(), "bad token") {
		t.Errorf("the token of before: %v", err)
	}
}

// wantManagedByOmen wants a host that serves what omen-agent installed, and nothing that could
// renew in the old way.
func (r *runner) wantManagedByOmen(t *testing.T, h *testnet.Host) {
	t.Helper()
	if _, err := h.Must(r.ctx, "omen-agent", "verify"); err != nil {
		t.Error(err)
	}
	for _, path := range []string{testnet.SeedScriptFile, testnet.SeedServiceFile, testnet.SeedTimerFile} {
		if h.Exists(path) {
			t.Errorf("%s still has %s", h.Name, path)
		}
	}
}

// section is a step of the page, and what undoes it.
type section struct {
	title           string
	steps, rollback []mdtest.Block
}

// parseSections takes the page apart. A block of another language than console and toml
// is only shown.
func parseSections(t *testing.T, name string) []section {
	t.Helper()
	text, err := os.ReadFile(name)
	must.OK(t, err)
	var all []section
	for _, b := range mdtest.Blocks(string(text), rollbackHeading) {
		if name == operateDoc && b.Lang != "console" {
			continue // shown, and typed elsewhere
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

// runner is somebody who does what the page says.
type runner struct {
	ctx         context.Context
	network     *testnet.World
	terminals   map[string]*terminal
	admin       *api.Client
	version     string // of the programs under test
	legacyToken string // in the script of before
}

// logIn gives spire's terminal what step 1 takes for granted.
func (r *runner) logIn(t *testing.T) {
	t.Helper()
	var err error
	r.admin, err = r.network.Bao.Admin(r.ctx)
	must.OK(t, err)
	_, err = r.terminals[testnet.Spire].run("export BAO_TOKEN="+r.admin.Token(), "")
	must.OK(t, err)
}

// runSection does a section. Where there is a way back, it is undone, and done again: what
// was there before is there after.
func (r *runner) runSection(t *testing.T, s section) {
	if len(s.rollback) == 0 {
		r.runBlocks(t, s.steps)
		return
	}
	before := r.takeSnapshot(t)
	r.runBlocks(t, s.steps)
	if before.equal(r.takeSnapshot(t)) {
		t.Error("the step changes nothing, so that its way back proves nothing")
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
			t.Errorf("line %d: blocks of %q are not known", b.Line, b.Lang)
		}
		if t.Failed() {
			t.FailNow()
		}
	}
}

// runConsoleBlock types what a block says, and looks at what is shown.
func (r *runner) runConsoleBlock(t *testing.T, b mdtest.Block) {
	t.Helper()
	exchanges, err := mdtest.Exchanges(b.Text)
	must.OK(t, err)
	for _, e := range exchanges {
		terminal := r.terminals[e.Host]
		if terminal == nil {
			t.Fatalf("line %d: there is no host %q", b.Line, e.Host)
		}
		res, err := r.runCommand(terminal, strings.ReplaceAll(e.Command, docVersion, r.version))
		must.OK(t, err)
		if wantFailure := strings.Contains(e.Shown, "omen-agent: error: "); (res.code != 0) != wantFailure {
			t.Fatalf("line %d: %s# %s\nended with code %d:\n%s%s", b.Line, e.Host, e.Command, res.code, res.stdout, res.stderr)
		}
		if e.Shown == "" {
			continue
		}
		for _, difference := range mdtest.DifferentScreen(e.Shown, res.visibleOutput()) {
			t.Errorf("line %d: %s# %s: %s", b.Line, e.Host, e.Command, difference)
		}
	}
}

// writeFile writes a file that the page shows, under the name in its first line.
func (r *runner) writeFile(t *testing.T, b mdtest.Block) {
	t.Helper()
	var host, name string
	if _, err := fmt.Sscanf(b.Text, "# %s %s", &host, &name); err != nil {
		t.Fatalf("line %d: the first line says no host and path: %v", b.Line, err)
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
