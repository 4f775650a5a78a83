// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/util/termsafe"
)

// AgentRunner runs omen-agent commands on hosts. [remote.Client] implements it over SSH.
type AgentRunner interface {
	User(ctx context.Context, host string) string
	Identify(ctx context.Context, h *fleet.Host) (*remote.Identity, error)
	JoinedDocument(ctx context.Context, h *fleet.Host) ([]byte, error)
	SetEKCertificate(ctx context.Context, h *fleet.Host, der []byte) error
	Join(ctx context.Context, h *fleet.Host, line []string) (served []remote.InstalledCertificate, already bool, err error)
	Renew(ctx context.Context, h *fleet.Host, certificates ...string) error
	Upgrade(ctx context.Context, h *fleet.Host, exact bool) (from string, err error)
	StartAgent(ctx context.Context, h *fleet.Host) (bool, error)
	IsAgentStopped(ctx context.Context, h *fleet.Host) (bool, error)
	Report(ctx context.Context, h *fleet.Host) error
}

// Rollout holds the fleet file and the options for [Apply].
type Rollout struct {
	Fleet     *fleet.Fleet
	Options   planner.Options
	OnlyHosts []string    // names of the hosts to change; empty means all
	Runner    AgentRunner // may be nil if Options.NoSSH is set
	// OnResult is called when a host is finished. Calls are never concurrent.
	OnResult func(*Result)
	// OnProgress is called when a host starts, and again just before OnResult. It may be nil. Calls
	// are never concurrent.
	OnProgress func(Progress)

	// Downloads maps a host name to the URL of the EK certificate that the operator has agreed to
	// download for that host.
	Downloads map[string]string

	// Immediate is true if the caller executes the plan without waiting for a confirmation. The PKI roles of
	// hosts outside OnlyHosts are then read only for the plan, and not again under the lock.
	Immediate bool
}

// Progress reports that [Apply] has started or finished one host.
type Progress struct {
	Diff     *planner.HostDiff
	Result   *Result       // nil if the host has just started
	Elapsed  time.Duration // time spent on this host
	Finished int           // number of hosts that have finished, including those that failed
	Total    int           // number of hosts in the plan
}

// Result is the outcome of [Apply] for one host.
type Result struct {
	Host   string                        `json:"host"`
	TPM    attest.TPMID                  `json:"tpm_id,omitempty"`
	Served []remote.InstalledCertificate `json:"served,omitempty"`
	// ManualJoinArgs are the arguments of the join command that the operator must run on the host.
	ManualJoinArgs []string         `json:"joins,omitempty"`
	Upgraded       *planner.Upgrade `json:"upgraded,omitempty"`
	Boot           []string         `json:"boot,omitempty"` // describes a boot policy that took effect after a login
	Notes          []string         `json:"notes,omitempty"`
	// RenewalPending is set if the host's names have changed in OpenBao, but the host has not
	// renewed its certificates yet.
	RenewalPending bool     `json:"later,omitempty"`
	SSHError       string   `json:"not_reached,omitempty"` // reason why the host could not join over SSH
	InEffect       []string `json:"in_effect,omitempty"`   // withdrawals that hold although the host was not updated
	SkippedChanges []string `json:"left,omitempty"`        // OpenBao requests that were planned but not applied
	Error          string   `json:"error,omitempty"`
	Err            error    `json:"-"`

	HeldBack bool             `json:"held_back,omitempty"` // whether omen has skipped the host, so that it keeps serving a moved name
	identity *remote.Identity // nil if the machine's TPM was not queried
}

// Error is returned when a rollout has failed for at least one host.
type Error struct {
	Total  int      // number of hosts that the plan covered
	Hosts  []string // sorted names of the hosts that failed
	Errors []error
}

// Error returns a summary that names the failed hosts. The causes are in each host's [Result].
func (e *Error) Error() string {
	return fmt.Sprintf("apply failed on %d of %s: %s", len(e.Errors), termsafe.Count(e.Total, "host"), strings.Join(e.Hosts, ", "))
}

// Unwrap returns the errors of the failed hosts.
func (e *Error) Unwrap() []error { return e.Errors }

// Apply plans the changes that make OpenBao match a fleet file. The plan also runs the necessary
// joins and renewals over SSH. Apply never removes a host, and a failure on one host does not stop
// the other hosts, except for Keylime agents that depend on it.
func Apply(bao *openbao.Client, r Rollout) (*plan.Plan, *planner.Diff) {
	observed, diff := r.compare(bao, snapshot.PlanQuery{Hosts: r.OnlyHosts})
	return r.newPlan(bao, observed, diff), diff
}

// Preview is like [Apply], but also returns the differences: the diff without the actions that are planned
// only because the operator has named a host.
func Preview(bao *openbao.Client, r Rollout) (p *plan.Plan, diff, differences *planner.Diff) {
	observed, diff := r.compare(bao, snapshot.PlanQuery{Hosts: r.OnlyHosts})
	p = r.newPlan(bao, observed, diff)
	if len(r.Options.NamedHosts) == 0 {
		return p, diff, diff
	}
	r.Options.NamedHosts = nil
	differences, err := planner.Compare(r.Fleet, observed, r.Options)
	bao.Fail(err)
	return p, diff, differences
}

func (r Rollout) newPlan(bao *openbao.Client, observed *planner.Observed, diff *planner.Diff) *plan.Plan {
	p := &plan.Plan{Bao: bao, Lock: &observed.Lock, LockTTL: 5 * time.Minute}
	planned := plan.ShellCommands(diff.Changes())
	if p.Err() != nil || diff.Empty() && len(diff.Migrations()) == 0 {
		return p
	}
	checkPlugin(bao, diff)
	step := p.Add("")
	step.Script = slices.Clone(planned)
	for _, d := range diff.SSHHosts() {
		if target := &r.Fleet.Find(d.Host).SSH; !target.ExplicitUser && !d.Local {
			target.User = r.Runner.User(bao.Context(), target.Host)
			d.SSH = target.String()
		}
		step.Script = append(step.Script, termsafe.Line("# omen apply then runs the "+describeTask(d)+" on "+d.Host+" ("+d.SSH+")"))
	}
	step.Action = func(bao *openbao.Client) error {
		// Compare again under the lock, because changes made with the bao CLI do not take the lock.
		observed, diff := r.compare(bao, snapshot.PlanQuery{Hosts: r.OnlyHosts, SkipOtherRoles: r.Immediate})
		plan.CheckUnchanged(bao, planned, plan.ShellCommands(diff.Changes()))
		return (&applier{Rollout: r, observed: observed}).run(bao, diff)
	}
	return p
}

func describeTask(d *planner.HostDiff) string {
	switch {
	case d.RunsJoin:
		return "join"
	case len(d.Renewals) > 0:
		return "renewal"
	case d.Upgrade == nil:
		return "check"
	}
	return "upgrade"
}

// checkPlugin records an error if a host's omen-agent would be upgraded to a version that is newer
// than the plugin.
func checkPlugin(bao *openbao.Client, diff *planner.Diff) {
	for _, d := range diff.Hosts {
		if d.Upgrade == nil || d.New {
			continue
		}
		if order, _ := planner.CompareVersions(bao.PluginVersion, d.Upgrade.To); order < 0 {
			bao.Failf("upgrade the plugin first: install its package on every node, then run omen init", "the plugin is version %s, which is older than omen-agent %s", bao.PluginVersion, d.Upgrade.To)
		}
	}
}

// compare reads the state of OpenBao and compares it with the fleet file.
func (r Rollout) compare(bao *openbao.Client, q snapshot.PlanQuery) (*planner.Observed, *planner.Diff) {
	observed := snapshot.ForPlan(bao, r.Fleet, q)
	diff, err := planner.Compare(r.Fleet, observed, r.Options)
	bao.Fail(err)
	// Moving a name between hosts requires changing all hosts in the right order, so a partial rollout
	// cannot do it.
	if len(diff.ReleasingHosts) > 0 {
		bao.Failf("run \"omen apply\" for all hosts first", "a name moves from %s to another host, which cannot be applied to only some hosts", diff.ReleasingHosts[0])
	}
	return observed, diff
}

// baseJoinCommand returns the join command without any host-specific arguments.
func (r Rollout) baseJoinCommand(bao *openbao.Client) []string {
	command := admin.JoinCommand(bao, nil)
	for _, fingerprint := range r.Options.TrustRoots {
		command = append(command, "--trust-root="+fingerprint)
	}
	return command
}
