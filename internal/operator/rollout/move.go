// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"context"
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

// errOtherFleet means that a host has joined another OpenBao or another namespace, and has not been changed.
var errOtherFleet = errors.New("refusing to move the host")

// checkFleet refuses a machine that belongs to another fleet, unless the operator has named the host and given
// --force. For such a move, it adds the flag that omen-agent requires to d.JoinFlags.
func (a *applier) checkFleet(ctx context.Context, h *fleet.Host, d *planner.HostDiff, r *Result) error {
	text, err := a.Runner.JoinedDocument(ctx, h)
	if err != nil || len(text) == 0 {
		return err
	}
	var joined joindoc.Document
	isDamaged := json.Unmarshal(text, &joined) != nil
	mayMove := a.Options.Force && slices.Contains(a.Options.NamedHosts, h.Name)
	from := a.otherFleet(text)
	switch {
	case isDamaged && !d.New: // the join repairs the document only if agent.toml matches this fleet
		return nil
	case isDamaged:
		from = "an unknown fleet (its join document is damaged)"
	case from == "" && !joindoc.SameNamespace(joined.Namespace, a.observed.Namespace):
		from = "the fleet in " + joindoc.DescribeNamespace(joined.Namespace)
	case from == "":
		// A host that has missed both a new address and a new root cannot tell that this is its own fleet.
		if mayMove && !joindoc.SameServer(&joined, &a.observed.Document) {
			d.JoinFlags = lists.Union(d.JoinFlags, remote.ForceFlag)
		}
		return nil
	}
	if !mayMove {
		move := termsafe.Command("omen", "apply", h.Name, "--force", "--file", a.Fleet.File)
		return errhint.Errorf("if the host should stay there, remove it from this fleet file, or correct server and namespace in the file. "+
			"Only if you mean to move "+h.Name+" to this fleet, run: "+move, "%w, which belongs to %s", errOtherFleet, from)
	}
	d.JoinFlags = lists.Union(d.JoinFlags, remote.ForceFlag)
	r.Notes = append(r.Notes, from+" may still list this host")
	return nil
}

// otherFleet describes the fleet of a host's join document if that fleet has another OpenBao. Otherwise, and
// for a damaged document, it returns "".
func (a *applier) otherFleet(text []byte) string {
	var joined joindoc.Document
	if json.Unmarshal(text, &joined) != nil || len(joined.Addresses) == 0 {
		return ""
	}
	if joindoc.SameServer(&joined, &a.observed.Document) {
		return ""
	}
	// A host follows a CA rotation without joining again, so its document may have only an earlier root.
	if slices.ContainsFunc(planner.RootDigests(&joined), func(root string) bool { return slices.Contains(a.observed.KnownRoots, root) }) {
		return ""
	}
	return joined.DescribeFleet()
}
