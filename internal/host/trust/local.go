// SPDX-License-Identifier: Apache-2.0

package trust

import (
	"crypto/x509"
	"fmt"
	"path/filepath"
	"slices"

	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/util/x509util"
)

// successorRootsFile lists the roots that CA rotations have added to files outside the join directory.
// Unlike the record of a rotation, an entry stays after the rotation has finished.
const successorRootsFile = "successor-roots"

// LocalRoots returns the fingerprints of the roots that the administrator of a joined host has put into
// CA files outside the join directory. A rotation writes to those files too, so the result omits every
// root that may have come from OpenBao.
func (t *Tracker) LocalRoots() ([]string, error) {
	var local, fromOpenBao []string
	for _, file := range rootFiles(t.Config) {
		cas, err := readCAs(file.path, file.parse, "")
		if err != nil {
			return nil, err
		}
		roots := x509util.Fingerprints(rootsAmong(cas))
		if config.IsFromJoin(file.path) || file.path == t.Config.PKI.Anchor {
			fromOpenBao = append(fromOpenBao, roots...)
		} else {
			local = append(local, roots...)
		}
	}
	if len(local) == 0 {
		return nil, nil
	}
	// Read the records last, because a concurrent rotation writes them before it changes a CA file.
	recorded, err := t.recordedRoots()
	if err != nil {
		return nil, err
	}
	fromOpenBao = append(fromOpenBao, recorded...)
	return slices.DeleteFunc(local, func(root string) bool { return slices.Contains(fromOpenBao, root) }), nil
}

// recordedRoots returns the fingerprints of all successor roots and retired roots.
func (t *Tracker) recordedRoots() ([]string, error) {
	rotations, err := t.readRotations() // an earlier release has recorded its successors only here
	if err != nil {
		return nil, err
	}
	roots := x509util.Fingerprints(successorsOf(rotations))
	for _, name := range []string{successorRootsFile, retiredRootsFile} {
		listed, err := readDigests(t.joinDir(), name)
		if err != nil {
			return nil, err
		}
		if len(listed) >= maxRetiredRoots { // an attacker could push a root off the list with further rotations
			return nil, fmt.Errorf("the list %s is full", name)
		}
		roots = append(roots, listed...)
	}
	return roots, nil
}

// recordSuccessors adds the new roots of a file's rotations to successorRootsFile. It does nothing on a
// host that has not joined.
func (t *Tracker) recordSuccessors(file rootFile, rotations []*rotation) error {
	if config.IsFromJoin(file.path) {
		return nil
	}
	return addDigests(t.joinDir(), successorRootsFile, x509util.Fingerprints(successorsOf(rotations)))
}

// joinDir returns the join directory of a host that has joined.
func (t *Tracker) joinDir() string { return filepath.Dir(t.Config.OpenBao.CAFile) }

func successorsOf(rotations []*rotation) (roots []*x509.Certificate) {
	for _, r := range rotations {
		roots = append(roots, r.New.Certificate)
	}
	return roots
}
