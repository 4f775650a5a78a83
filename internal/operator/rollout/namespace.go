// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"encoding/json"
	"errors"
	"slices"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

var errOtherNamespace = errors.New("refusing to move the host")

// checkNamespace refuses a machine whose join document, text, is for another namespace, unless the operator
// has named the host and given --force. For such a move, it adds the flag that omen-agent requires to d.JoinFlags.
func (a *applier) checkNamespace(h *fleet.Host, d *planner.HostDiff, r *Result, text []byte) error {
	var joined joindoc.Document
	isDamaged := json.Unmarshal(text, &joined) != nil
	from := joindoc.DescribeNamespace(joined.Namespace)
	to := joindoc.DescribeNamespace(a.observed.Namespace)
	switch {
	case isDamaged && !d.New: // the join repairs the document only if agent.toml matches this fleet
		return nil
	case isDamaged:
		from = "an unknown namespace (its join document is damaged)"
	case joindoc.SameNamespace(joined.Namespace, a.observed.Namespace):
		return nil
	}
	if !a.Options.Force || !slices.Contains(a.Options.NamedHosts, h.Name) {
		move := termsafe.Command("omen", "apply", h.Name, "--force", "--file", a.Fleet.File)
		return errhint.Errorf("check namespace in the fleet file, and BAO_NAMESPACE. Only if you mean to move "+h.Name+" to this fleet, run: "+move,
			"%w from %s to %s", errOtherNamespace, from, to)
	}
	d.JoinFlags = lists.Union(d.JoinFlags, remote.ForceFlag)
	r.Notes = append(r.Notes, "the fleet in "+from+" still lists this host")
	return nil
}
