// SPDX-License-Identifier: Apache-2.0

package crash

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/internal/keylime"
)

// A testbed extends a fixture with a prepared base host, a configuration parser, and reference
// states. The reference states come from installations without faults.
type testbed struct {
	*fixture
	baseRoot    string
	parser      *configParser
	references  []referenceState
	originalEtc []string // listing of /etc before the first installation
}

// A referenceState describes a host on which fixture.followUpSet was installed without any fault.
type referenceState struct {
	layout   []string
	previous *certSet // certificate set in the generation before the current one
	verified bool     // whether fixture.nextSet was installed and verified
}

// buildTestbed prepares the base host and records the reference states. There is one state for each
// outcome of installing fx.nextSet: never started, rolled back, or verified.
func (fx *fixture) buildTestbed(dir string) (*testbed, error) {
	b := &testbed{fixture: fx, baseRoot: filepath.Join(dir, "base"), parser: newConfigParser(fx.t)}
	bare, err := fx.newBareHost(filepath.Join(dir, "bare"))
	if err == nil {
		b.originalEtc, err = listWithHashes(bare.root, "etc")
	}
	if err != nil {
		return nil, err
	}
	if _, err := fx.prepareHost(b.baseRoot); err != nil {
		return nil, err
	}
	actions := []Action{"", ActionRollBack}
	if !fx.rollsBack {
		actions = append(actions, ActionInstall)
	}
	for _, action := range actions {
		r, err := b.buildReference(filepath.Join(dir, "reference"), action)
		if err != nil {
			return nil, fmt.Errorf("reference state for action %q: %w", action, err)
		}
		b.references = append(b.references, r)
	}
	return b, nil
}

func (b *testbed) buildReference(root string, action Action) (r referenceState, err error) {
	h, err := b.cloneHost(b.baseRoot, root)
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, h.destroy()) }()
	r.previous = b.initialSet()
	if action != "" {
		result := h.run(h.request(b.nextSet, action))
		if (result.err != nil) != (action == ActionRollBack) {
			return r, fmt.Errorf("%s: %w", b.nextSet.name, result.err)
		}
		if action == ActionInstall {
			r.previous = b.nextSet
			r.verified = true
		}
		if state, err := h.inspect(b.parser); err != nil || state.set != r.previous {
			return r, fmt.Errorf("%s: %v: %w", b.nextSet.name, state, err)
		}
	}
	if result := h.run(h.request(b.followUpSet, ActionInstall)); result.err != nil {
		return r, fmt.Errorf("%s: %w", b.followUpSet.name, result.err)
	}
	if state, err := h.inspect(b.parser); err != nil || state.set != b.followUpSet {
		return r, fmt.Errorf("%s: %v: %w", b.followUpSet.name, state, err)
	}
	r.layout, err = h.layout()
	return r, err
}

// checkInterruptedInstall checks a host whose installation was interrupted. Each file must be complete.
// After a reboot, the files must form the initial certificate set or one of newSets. The reboot
// uses a copy of h, so that the next installation still has to repair h.
func (b *testbed) checkInterruptedInstall(h *testHost, newSets ...*certSet) (state hostState, err error) {
	if err := b.checkFilesIntact(h, newSets); err != nil {
		return state, err
	}
	booted, err := h.clone(h.root + ".booted")
	if err != nil {
		return state, err
	}
	defer func() { err = errors.Join(err, booted.removeFiles()) }()
	if err := booted.boot(); err != nil {
		return state, err
	}
	return b.checkConsistent(booted, newSets...)
}

// checkConsistent checks that the host has one complete certificate set, which is either the
// initial set or one of newSets.
func (b *testbed) checkConsistent(h *testHost, newSets ...*certSet) (hostState, error) {
	state, err := h.inspect(b.parser)
	if err != nil {
		return state, err
	}
	initial := b.initialSet()
	switch {
	case state.incomplete:
		return state, errors.New("files are missing from the original directory")
	case state.set != nil && state.set != initial && !slices.Contains(newSets, state.set):
		return state, fmt.Errorf("unexpected set: %s", state.set.name)
	case state.set == nil && initial != nil:
		return state, errors.New("the initial set is gone")
	case len(b.previousSets) > 0 && state.dropIns != len(h.keylimeComponents()):
		return state, fmt.Errorf("got %d drop-ins, want %d", state.dropIns, len(h.keylimeComponents()))
	}
	return state, nil
}

// allowsMissingDir reports whether the certificate directory may be missing briefly. That happens if it
// cannot be exchanged for a symlink atomically. Services are not reloaded in the meantime, and the
// agent repairs the path at its next start.
func (b *testbed) allowsMissingDir() bool { return b.noExchange || b.onLowerLayer }

// checkUninstall uninstalls the certificate set, and checks that /etc is back in its
// original state.
func (b *testbed) checkUninstall(h *testHost) error {
	if b.withServices {
		return nil
	}
	if r := h.run(h.request(b.followUpSet, ActionUninstall)); r.err != nil {
		return fmt.Errorf("uninstall: %w", r.err)
	}
	remaining, err := listWithHashes(h.root, "etc")
	if err == nil {
		err = diffListings(b.originalEtc, remaining)
	}
	if err != nil {
		return fmt.Errorf("after uninstalling: %w", err)
	}
	return nil
}

// checkNextInstall installs fixture.followUpSet after a fault. The installation must succeed and leave
// the same files as on a host without faults. There must be no temporary files or unfinished
// generations, and the rollback target must be a verified generation.
func (b *testbed) checkNextInstall(h *testHost, verified bool) error {
	if r := h.run(h.request(b.followUpSet, ActionInstall)); r.err != nil {
		return fmt.Errorf("the next installation: %w", r.err)
	}
	state, err := h.inspect(b.parser)
	wantKind := pathIsSymlink
	if b.generalProfile {
		wantKind = pathIsDir
	}
	if err != nil || state.set != b.followUpSet || state.pathKind != wantKind {
		return fmt.Errorf("after the next installation: %v: %w", state, err)
	}
	previous, err := h.previousSet()
	if err != nil {
		return fmt.Errorf("previous generation: %w", err)
	}
	layout, err := h.layout()
	if err != nil {
		return err
	}
	var closestDiff error
	for _, r := range b.references {
		if r.previous != previous || r.verified && !verified {
			continue
		}
		d := diffListings(h.withoutLostKeys(r.layout), h.withoutLostKeys(layout))
		if d == nil {
			return b.checkUninstall(h)
		}
		if closestDiff == nil || len(d.Error()) < len(closestDiff.Error()) {
			closestDiff = d // report the diff against the most similar reference state
		}
	}
	if closestDiff != nil {
		return fmt.Errorf("the previous generation is %s; %w", setName(previous), closestDiff)
	}
	return fmt.Errorf("the previous generation is %s, which was never verified", setName(previous))
}

func setName(s *certSet) string {
	if s == nil {
		return "none"
	}
	return s.name
}

// previousSet returns the certificate set that a rollback would restore, or nil.
func (h *testHost) previousSet() (*certSet, error) {
	current, names, err := h.generations()
	if err != nil {
		return nil, err
	}
	i := slices.Index(names, current)
	if i < 0 || i != len(names)-1 {
		return nil, fmt.Errorf("the current generation %s is not the newest of %v", current, names)
	}
	if i == 0 {
		return nil, nil
	}
	name := h.storeDir() + "/" + names[i-1]
	// The power loss has destroyed the plaintext keys of this generation.
	if h.lostPower && h.sealedKeys {
		return h.identifyCertSet(name)
	}
	return h.verifyCertSet(name)
}

// identifyCertSet identifies the certificate set in a generation without reading its keys.
func (h *testHost) identifyCertSet(name string) (*certSet, error) {
	for _, s := range h.allSets() {
		for certName, leaf := range s.leaves {
			if content, _, err := h.readFile(name + "/" + certName + ".crt"); err == nil && strings.HasPrefix(string(content), encodePEM(leaf)) {
				return s, nil
			}
		}
	}
	return nil, fmt.Errorf("%s contains an unknown certificate", name)
}

// withoutLostKeys removes the previous generation's plaintext keys from a file listing if the host
// has lost power. These keys are on a tmpfs, so every power loss destroys them.
func (h *testHost) withoutLostKeys(layout []string) []string {
	if !h.lostPower || !h.sealedKeys {
		return layout
	}
	return slices.DeleteFunc(slices.Clone(layout), func(line string) bool {
		return strings.HasPrefix(line, "/run/") && strings.Contains(line, "/gen-1")
	})
}

func diffListings(want, got []string) error {
	var lines []string
	for _, line := range want {
		// A rejected certificate set is kept only for inspection, so it may be incomplete.
		isRejectedSet := strings.Contains(line, "/refused")
		if !slices.Contains(got, line) && !isRejectedSet {
			lines = append(lines, "missing: "+line)
		}
	}
	for _, line := range got {
		if !slices.Contains(want, line) {
			lines = append(lines, "unexpected: "+line)
		}
	}
	if len(lines) == 0 {
		return nil
	}
	return errors.New(strings.Join(lines, "; "))
}

// checkServedCertificates checks that the host's services, if any, present the certificates of s.
func (h *testHost) checkServedCertificates(s *certSet) error {
	for name, leaf := range s.leaves {
		profile, _ := keylime.Find(h.profiles()[name])
		if profile.Program == "" {
			continue
		}
		if err := checkServedCertificate(fmt.Sprintf("127.0.0.1:%d", h.ports[name]), leaf); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return nil
}
