// SPDX-License-Identifier: Apache-2.0

package crash

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/tpmsim"
)

const joinOperatorConfig = "# Written by the operator.\n[boot]\nhold = \"1m\"\n"

func TestJoinRollbackRemovesAddedCertificates(t *testing.T) {
	h := newAgentFleet(t).newHost(t, "partial", tpmsim.Start(t))
	must.OK(t, h.run(h.joinArgs("shop")...).err)
	before := must.Get(h.joinState())(t)
	r := h.run(h.joinArgs("shop", "wiki", "blog")...)
	if after := must.Get(h.joinState())(t); !after.equal(before) || !strings.Contains(r.stderr, "were undone") {
		t.Errorf("the host has %v after the error: %v", after, r.err)
	}
}

// useNewDocument stores a modified copy of the host's join document in OpenBao, for the next join
// to use.
func (h *agentHost) useNewDocument(t *testing.T, mutate func(*joindoc.Document)) {
	t.Helper()
	data, err := os.ReadFile(h.root + agentConfigDir + "/joined/document.json")
	must.OK(t, err)
	document, err := joindoc.Parse(data)
	must.OK(t, err)
	mutate(document)
	data, err = document.Encode()
	must.OK(t, err)
	h.fleet.Write(fleettest.AuthPath+"/join-document", map[string]any{"document": string(data)})
	h.digest = joindoc.Digest(data)
}

// joinState holds the files and certificate sets that a join may change.
type joinState struct {
	files map[string]string // contents of agentConfigDir, keyed by relative path
	sets  []install.Set
}

func (h *agentHost) joinState() (joinState, error) {
	files, err := h.readFiles(agentConfigDir)
	if err != nil {
		return joinState{}, err
	}
	dropTrustedFromRetiredRoots(files)
	sets, err := (&install.Installer{Root: h.root}).Sets()
	return joinState{files, sets}, err
}

// withoutIgnoredFiles returns a copy of s without the files that the agent ignores: drafts, markers, backups
// and locks.
func (s joinState) withoutIgnoredFiles() joinState {
	files := maps.Clone(s.files)
	maps.DeleteFunc(files, func(name, _ string) bool {
		return name != "agent.toml" && name != "joined/document.json" && !strings.HasSuffix(name, ".pem")
	})
	// Without a join document, agent.toml does not refer to the CA files yet.
	if _, ok := files["joined/document.json"]; !ok {
		maps.DeleteFunc(files, func(name, _ string) bool { return name != "agent.toml" })
	}
	return joinState{files, s.sets}
}

func (s joinState) equal(other joinState) bool {
	return maps.Equal(s.files, other.files) && slices.Equal(s.sets, other.sets)
}

func (s joinState) String() string {
	return fmt.Sprintf("files %v, sets %v", slices.Sorted(maps.Keys(s.files)), s.sets)
}

// hasContent reports whether any file has exactly this content.
func (s joinState) hasContent(content string) bool {
	return slices.Contains(slices.Collect(maps.Values(s.files)), content)
}

// joinChecker checks the state of a host after a fault was injected into a join.
type joinChecker struct {
	host         *agentHost
	args         []string
	wantRejected bool

	before, after joinState       // states before and after a join without faults
	checkedStates map[string]bool // states from which the next join was already tested
}

func (c *joinChecker) recordBaseline(t *testing.T) {
	t.Helper()
	restore, err := c.host.snapshot("before")
	must.OK(t, err)
	c.before, err = c.host.joinState()
	must.OK(t, err)
	r := c.host.run(c.args...)
	if (r.err != nil) != c.wantRejected || c.wantRejected && !strings.Contains(r.stderr, "all changes on this host were undone") {
		t.Fatalf("without a fault: %v", r.err)
	}
	c.after, err = c.host.joinState()
	must.OK(t, err)
	if c.after.equal(c.before) != c.wantRejected {
		t.Fatalf("without a fault, the join leaves %v", c.after)
	}
	must.OK(t, restore())
}

func (c *joinChecker) check(r runResult) error {
	state, err := c.host.joinState()
	if err != nil {
		return err
	}
	if err := c.checkMessage(r, state); err != nil {
		return err
	}
	if err := c.checkOriginalConfig(state); err != nil {
		return err
	}
	// Most faults leave the same files as an earlier fault, so test the next join once per state.
	key, err := c.stateKey(state)
	if err != nil || c.checkedStates[key] {
		return err
	}
	c.checkedStates[key] = true
	return c.checkNextJoin()
}

// tempNamePIDPattern matches the process ID in a temporary file name, which differs between equivalent
// states.
var tempNamePIDPattern = regexp.MustCompile(`\.new-[0-9]+`)

// stateKey identifies a state by the names of all files and the contents of the configuration
// files.
func (c *joinChecker) stateKey(state joinState) (string, error) {
	files, err := c.host.readFiles("")
	return tempNamePIDPattern.ReplaceAllString(fmt.Sprint(slices.Sorted(maps.Keys(files)), state.files), ""), err
}

func (c *joinChecker) checkNextJoin() error {
	next := c.host.run(c.args...)
	if (next.err != nil) != c.wantRejected {
		return fmt.Errorf("the next join returned: %v", next.err) //nolint:errorlint // next.err may be nil
	}
	state, err := c.host.joinState()
	if err != nil {
		return err
	}
	if err := c.checkOriginalConfig(state); err != nil {
		return fmt.Errorf("after the next join: %w", err)
	}
	// Do not compare the states if OpenBao rejects an update. The join then restores the agent.toml
	// that it found. That file may come from the interrupted update, and the join cannot know that
	// it never worked.
	if c.wantRejected && len(c.before.sets) > 0 {
		return nil
	}
	if !state.withoutIgnoredFiles().equal(c.after.withoutIgnoredFiles()) {
		return fmt.Errorf("the next join left %v, want %v", state, c.after)
	}
	return nil
}

func (c *joinChecker) checkMessage(r runResult, state joinState) error {
	unchanged := strings.Contains(r.stderr, "nothing was changed") || strings.Contains(r.stderr, "all changes on this host were undone")
	switch {
	case r.err == nil && c.wantRejected:
		return errors.New("the join succeeded without its certificate")
	case r.err == nil && !state.withoutIgnoredFiles().equal(c.after.withoutIgnoredFiles()):
		return fmt.Errorf("the join succeeded, but left %v", state)
	case unchanged && !state.withoutIgnoredFiles().equal(c.before.withoutIgnoredFiles()):
		return fmt.Errorf("the error says that the host is unchanged, but it has %v", state)
	}
	if _, backup, ok := strings.Cut(r.stderr, "the previous agent.toml is saved as "); ok {
		content, err := os.ReadFile(c.host.root + strings.Fields(backup)[0])
		if err != nil || string(content) != c.before.files["agent.toml"] {
			return errors.Join(errors.New("the error names a backup that is missing or wrong"), err)
		}
	}
	return nil
}

// checkOriginalConfig checks that the original agent.toml or a backup of it exists, unless the join has
// completed.
func (c *joinChecker) checkOriginalConfig(state joinState) error {
	original, existed := c.before.files["agent.toml"]
	if !existed || !c.wantRejected && state.withoutIgnoredFiles().equal(c.after.withoutIgnoredFiles()) {
		return nil
	}
	if _, ok := state.files["agent.toml"]; !ok {
		return fmt.Errorf("agent.toml is missing: %v", state)
	}
	if !state.hasContent(original) {
		return fmt.Errorf("the original agent.toml is lost: %v", state)
	}
	return nil
}

// dropTrustedFromRetiredRoots removes the roots that the host still trusts from its list of retired
// roots. An update lists a root before it removes the root, and a rollback keeps the entry. Such an
// entry has no effect, so states that differ only in it are equivalent. The same holds for the
// history of join documents.
func dropTrustedFromRetiredRoots(files map[string]string) {
	delete(files, "joined/listener-history")
	const listName = "joined/retired-roots"
	retired := strings.Fields(files[listName])
	for _, name := range []string{"joined/root.pem", "joined/keylime-clients-root.pem"} {
		// If the CA file is missing or damaged, no entry is removed.
		roots, _ := pemutil.ParseCertificates([]byte(files[name]))
		for _, root := range roots {
			retired = slices.DeleteFunc(retired, func(fingerprint string) bool { return fingerprint == report.Digest(root.Raw) })
		}
	}
	delete(files, listName)
	if len(retired) > 0 {
		files[listName] = strings.Join(retired, "\n")
	}
}
