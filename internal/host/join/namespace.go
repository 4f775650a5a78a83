// SPDX-License-Identifier: Apache-2.0

package join

import (
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/util/errhint"
)

// checkNamespace refuses to move a joined host to another namespace without j.Force. The host would get
// another fleet's roots and certificates.
func (j *Join) checkNamespace(h *hostState, next *joindoc.Document) error {
	if h.stage != stageJoined || j.Force {
		return nil
	}
	// makePlan has replaced a damaged document only if agent.toml is for the same namespace.
	if current, err := joindoc.Parse(h.document); err == nil && !joindoc.SameNamespace(current.Namespace, next.Namespace) {
		return errhint.Errorf("use the join command of this host's own fleet. Only if you mean to move this host to the other fleet, add --force to the join command",
			"this host has joined %s, but the join command is for %s", joindoc.DescribeNamespace(current.Namespace), joindoc.DescribeNamespace(next.Namespace))
	}
	return nil
}
