// SPDX-License-Identifier: Apache-2.0

package crash

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/install/keylime"
)

// testbed is a stage with what its tests need: a prepared host to copy, the parser,
// and what a host looks like after installations that nothing disturbed.
type testbed struct {
	*fixture
	baseRoot    string
	parser      *configParser
	references  []referenceState
	originalEtc []string // the configuration of the host before the first installation
}

// referenceState is a host on which all went well.
type referenceState struct {
	layout   []string
	previous *certSet // the set before the last one
	verified bool     // the installation that is disturbed elsewhere went well here
}

// buildTestbed prepares the host and makes the references: the last set installed where
// the one that is disturbed elsewhere was never begun, where it was refused, and
// where it was proven.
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
	actions := []Act{"", Refuse}
	if !fx.rollsBack {
		actions = append(actions, Install)
	}
	for _, action := range actions {
		r, err := b.buildReference(filepath.Join(dir, "reference"), action)
		if err != nil {
			return nil, fmt.Errorf("undisturbed %q: %w", action, err)
		}
		b.references = append(b.references, r)
	}
	return b, nil
}

func (b *testbed) buildReference(root string, action Act) (r referenceState, err error) {
	h, err := b.cloneHost(b.baseRoot, root)
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, h.destroy()) }()
	r.previous = b.initialSet()
	if action != "" {
		result := h.run(h.request(b.next, action))
		if (result.err != nil) != (action == Refuse) {
			return r, fmt.Errorf("%s: %w", b.next.name, result.err)
		}
		if action == Install {
			r.previous, r.verified = b.next, true
		}
		if state, err := h.inspect(b.parser); err != nil || state.set != r.previous {
			return r, fmt.Errorf("%s: %v: %w", b.next.name, state, err)
		}
	}
	if result := h.run(h.request(b.followUp, Install)); result.err != nil {
		return r, fmt.Errorf("%s: %w", b.followUp.name, result.err)
	}
	if state, err := h.inspect(b.parser); err != nil || state.set != b.followUp {
		return r, fmt.Errorf("%s: %v: %w", b.followUp.name, state, err)
	}
	r.layout, err = h.layout()
	return r, err
}

// checkInterrupted judges what is there while an installation has not ended: each file is whole, and
// once the host has booted they are one set, the one that stood or a new one. The host itself
// is left as it is, for the next installation to mend.
func (b *testbed) checkInterrupted(h *testHost, newSets ...*certSet) (state hostState, err error) {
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

// checkConsistent wants a whole set, the one that stood or a new one.
func (b *testbed) checkConsistent(h *testHost, newSets ...*certSet) (hostState, error) {
	state, err := h.inspect(b.parser)
	if err != nil {
		return state, err
	}
	initial := b.initialSet()
	switch {
	case state.incomplete:
		return state, errors.New("files of the folder are missing")
	case state.set != nil && state.set != initial && !slices.Contains(newSets, state.set):
		return state, fmt.Errorf("%s is there", state.set.name)
	case state.set == nil && initial != nil:
		return state, errors.New("there was a set, and now there is nothing")
	case len(b.previous) > 0 && state.dropIns != len(h.keylimeComponents()):
		return state, fmt.Errorf("%d drop-ins, there were %d", state.dropIns, len(h.keylimeComponents()))
	}
	return state, nil
}

// allowsGap tells whether there is a moment without a set: where folder and link cannot
// be exchanged. Services are not touched in it, and the next start ends it.
func (b *testbed) allowsGap() bool { return b.noExchange || b.onLowerLayer }

// checkUninstallRestores uninstalls, and wants the configuration of the host as people had it.
func (b *testbed) checkUninstallRestores(h *testHost) error {
	if b.withServices {
		return nil
	}
	if r := h.run(h.request(b.followUp, Remove)); r.err != nil {
		return fmt.Errorf("uninstall: %w", r.err)
	}
	remaining, err := listWithHashes(h.root, "etc")
	if err == nil {
		err = diffListings(b.originalEtc, remaining)
	}
	if err != nil {
		return fmt.Errorf("after it was uninstalled: %w", err)
	}
	return nil
}

// checkNextInstall installs the last set on a host on which the one before it was
// disturbed. It must go well and leave what it leaves on an undisturbed host: no
// temporary file, no unfinished generation, and as the way back a set that had
// been proven.
func (b *testbed) checkNextInstall(h *testHost, verified bool) error {
	if r := h.run(h.request(b.followUp, Install)); r.err != nil {
		return fmt.Errorf("the next installation: %w", r.err)
	}
	state, err := h.inspect(b.parser)
	wantKind := pathIsSymlink
	if b.generalProfile {
		wantKind = pathIsDir
	}
	if err != nil || state.set != b.followUp || state.pathKind != wantKind {
		return fmt.Errorf("after the next installation: %v: %w", state, err)
	}
	previous, err := h.previousSet()
	if err != nil {
		return fmt.Errorf("the generation before: %w", err)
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
			return b.checkUninstallRestores(h)
		}
		if closestDiff == nil || len(d.Error()) < len(closestDiff.Error()) {
			closestDiff = d // the reference that is nearest
		}
	}
	if closestDiff != nil {
		return fmt.Errorf("the generation before is %s; %w", setName(previous), closestDiff)
	}
	return fmt.Errorf("the generation before is %s, which was never proven", setName(previous))
}

func setName(s *certSet) string {
	if s == nil {
		return "none"
	}
	return s.name
}

// previousSet names the set that a roll-back would go to, nil when there is none.
func (h *testHost) previousSet() (*certSet, error) {
	current, names, err := h.generations()
	if err != nil {
		return nil, err
	}
	i := slices.Index(names, current)
	if i < 0 || i != len(names)-1 {
		return nil, fmt.Errorf("%s is current, of %v", current, names)
	}
	if i == 0 {
		return nil, nil
	}
	name := h.storeDir() + "/" + names[i-1]
	if h.lostPower && h.sealedKeys { // its plain keys went with the power
		return h.identifySet(name)
	}
	return h.verifySet(name)
}

// identifySet names the set of a generation by its certificates alone.
func (h *testHost) identifySet(name string) (*certSet, error) {
	for _, s := range h.allSets() {
		for certName, leaf := range s.leaves {
			if content, _, err := h.readFile(name + "/" + certName + ".crt"); err == nil && strings.HasPrefix(string(content), encodePEM(leaf)) {
				return s, nil
			}
		}
	}
	return nil, fmt.Errorf("%s holds a certificate of no set", name)
}

// withoutLostKeys leaves out of a shape what a power cut takes whatever was installed.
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
		isRejectedSet := strings.Contains(line, "/refused") // is there to be looked at, as far as it is there
		if !slices.Contains(got, line) && !isRejectedSet {
			lines = append(lines, "missing: "+line)
		}
	}
	for _, line := range got {
		if !slices.Contains(want, line) {
			lines = append(lines, "left: "+line)
		}
	}
	if len(lines) == 0 {
		return nil
	}
	return errors.New(strings.Join(lines, "; "))
}

// checkServes wants the services to show the installed set, where there are any.
func (h *testHost) checkServes(s *certSet) error {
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
