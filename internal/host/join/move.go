// SPDX-License-Identifier: Apache-2.0

package join

import (
	"slices"

	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/util/errhint"
)

// checkMove refuses to move a joined host to another OpenBao or namespace without j.Force. The host would get
// another fleet's roots and certificates, which the clients of its present fleet may refuse.
func (j *Join) checkMove(h *hostState, next *joindoc.Document) error {
	if h.stage != stageJoined || j.Force {
		return nil
	}
	// makePlan has replaced a damaged document only if agent.toml is for the same fleet.
	current, err := joindoc.Parse(h.document)
	if err != nil {
		return err
	}
	history := rootHistory{document: current}
	if history.isOtherServer(next) { // only then do the CA files matter, which the join may be about to repair
		if history, err = h.readRootHistory(); err != nil {
			return err
		}
	}
	if !history.isOtherFleet(next) {
		return nil
	}
	return errhint.Errorf(`use the join command of this host's own fleet. Only if you mean to move this host to the other fleet, add --force to the join command or to "omen apply HOST"`,
		"this host belongs to %s, but the join command is for %s", current.DescribeFleet(), next.DescribeFleet())
}

// isOtherServer reports whether the host has joined a different OpenBao from that of next. A host follows a CA
// rotation without joining again, so its current roots count too.
func (history rootHistory) isOtherServer(next *joindoc.Document) bool {
	if history.document == nil || joindoc.SameServer(history.document, next) {
		return false
	}
	return !slices.ContainsFunc(history.currentRoots, next.HasRoot)
}

// isOtherFleet is like isOtherServer, but is also true for another namespace.
func (history rootHistory) isOtherFleet(next *joindoc.Document) bool {
	return history.isOtherServer(next) || !joindoc.SameNamespace(history.document.Namespace, next.Namespace)
}
