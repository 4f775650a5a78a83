// SPDX-License-Identifier: Apache-2.0

package guide

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

const (
	guideDoc        = "../../docs/migrate.md#migrate-from-a-renewal-script-with-a-token"
	rollbackHeading = "Roll back"
)

// TestMigrationGuideAndRollbacks runs each step of the guide, rolls it back, and runs it again.
func TestMigrationGuideAndRollbacks(t *testing.T) {
	ctx, network, token := startLegacyNetwork(t)
	version, err := network.Tools.Version(ctx)
	must.OK(t, err)
	r := &runner{ctx: ctx, network: network, version: version, legacyToken: token, terminals: map[string]*terminal{}}
	for name, networkName := range guideHosts {
		r.terminals[name], err = openTerminal(ctx, network.Host(networkName))
		must.OK(t, err)
	}
	text, err := mdtest.ReadPage(guideDoc)
	must.OK(t, err)
	r.guide = translateGuide(string(text), version)
	r.logIn(t)
	r.repairKeylimeConfig(t)
	before := r.takeSnapshot(t)
	for _, s := range parseSections(r.guide) {
		if !t.Run(s.title, func(t *testing.T) { r.runSection(t, s) }) {
			t.FailNow() // later steps depend on this one
		}
	}
	before.wantOpenBaoUnchanged(t, r.takeSnapshot(t))
	r.wantLegacyTokenRevoked(t)
	for _, h := range network.Hosts() {
		r.wantManagedByOmen(t, h)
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

// parseSections groups the code blocks of a document by section.
func parseSections(text string) []section {
	var all []section
	for _, b := range mdtest.ParseBlocks(text, rollbackHeading) {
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
	guide       string               // text of the guide, with the test network's names
	terminals   map[string]*terminal // keyed by the guide's name for the host
	admin       *api.Client
	version     string // version of the programs under test
	legacyToken string // token in the legacy renewal script
}

// logIn exports an administrator's token in the terminal on OpenBao's host, as the guide assumes.
func (r *runner) logIn(t *testing.T) {
	t.Helper()
	var err error
	r.admin, err = r.network.Bao.AdminClient(r.ctx)
	must.OK(t, err)
	_, err = r.terminals["bao"].run("export BAO_TOKEN="+r.admin.Token(), "")
	must.OK(t, err)
}

// repairKeylimeConfig undoes the legacy deployment's invalid edits, because the guide requires valid
// files.
func (r *runner) repairKeylimeConfig(t *testing.T) {
	t.Helper()
	for _, file := range []string{"/etc/keylime/verifier.conf", "/etc/keylime/registrar.conf"} {
		must.Get(r.terminals["bao"].host.MustRun(r.ctx, "cp", "-p", file+".backup-20260210", file))(t)
	}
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
		res, err := r.runCommand(r.terminal(t, e.Host), e.Command)
		must.OK(t, err)
		if res.code != 0 {
			t.Fatalf("line %d: %s# %s\nexited with code %d:\n%s%s", b.Line, e.Host, e.Command, res.code, res.stdout, res.stderr)
		}
		if e.Output == "" {
			continue
		}
		for _, difference := range mdtest.DiffOutput(e.Output, res.stdout) {
			t.Errorf("line %d: %s# %s: %s", b.Line, e.Host, e.Command, difference)
		}
	}
}

// terminal returns the terminal on the host with the given name in the guide.
func (r *runner) terminal(t *testing.T, host string) *terminal {
	t.Helper()
	term := r.terminals[host]
	if term == nil {
		t.Fatalf("there is no host %q", host)
	}
	return term
}

// writeFile writes a block to the file in the home directory that its "write" directive names.
func (r *runner) writeFile(t *testing.T, b mdtest.Block) {
	t.Helper()
	directives := mdtest.Directives(r.guide, b)
	if len(directives) != 1 || directives[0].Name != "write" {
		t.Fatalf("line %d: got the directives %v, want one that says where to write the block", b.Line, directives)
	}
	host, name, _ := strings.Cut(directives[0].Argument, ":")
	h := r.terminal(t, host).host
	text := b.Text
	if name == "agent.toml" {
		text = fmt.Sprintf("[tpm]\ndevice = %q\n\n%s", h.TPMDevice(), text) // the software TPM
	}
	must.OK(t, h.WriteFile(filepath.Join(homeDir, name), []byte(text), 0o644))
}
