// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"slices"
	"sync"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/util/termsafe"
)

// Shell runs omen-agent on machines, as [remote.Operator] does.
type Shell interface {
	User(ctx context.Context, host string) string
	Identify(ctx context.Context, h *fleet.Host) (*remote.Identity, error)
	SetEKCertificate(ctx context.Context, h *fleet.Host, der []byte) error
	Join(ctx context.Context, h *fleet.Host, line []string) (served []remote.Served, already bool, err error)
	Renew(ctx context.Context, h *fleet.Host, certificates ...string) error
	Upgrade(ctx context.Context, h *fleet.Host, exact bool) (from string, err error)
	Report(ctx context.Context, h *fleet.Host) error
}

// Rollout says how [Apply] applies a fleet file.
type Rollout struct {
	Fleet   *fleet.Fleet
	Options fleet.Options
	Only    []string      // the hosts to change; none is all
	Shell   Shell         // not needed with Options.NoSSH
	Report  func(*Result) // is called when a host is done, for one at a time

	// Downloads are the addresses of EK certificates that the operator has agreed to download, by host.
	Downloads map[string]string
}

// Result is what became of one host.
type Result struct {
	Host       string          `json:"host"`
	TPM        attest.TPMID    `json:"tpm_id,omitempty"`
	Served     []remote.Served `json:"served,omitempty"`
	Joins      []string        `json:"joins,omitempty"` // programs for which it has to join by hand
	Upgraded   *fleet.Upgrade  `json:"upgraded,omitempty"`
	Later      bool            `json:"later,omitempty"`       // its names have changed in OpenBao, and it has not renewed yet
	NotReached string          `json:"not_reached,omitempty"` // why ssh was of no use
	Left       []string        `json:"left,omitempty"`        // requests that were not made
	Error      string          `json:"error,omitempty"`
	Err        error           `json:"-"`

	identity *remote.Identity // nil if the machine was not asked for its TPM
}

// Unfinished is the error of a plan that has failed for some hosts.
type Unfinished struct {
	All    int // hosts that were to change
	Errors []error
}

// Error says for how many. Each [Result] says why.
func (u *Unfinished) Error() string {
	return fmt.Sprintf("%d of %d hosts do not match the fleet file", len(u.Errors), u.All)
}

// Unwrap returns the error of each host.
func (u *Unfinished) Unwrap() []error { return u.Errors }

// Apply makes OpenBao match a fleet file, and has hosts join by ssh. It never removes a host. A
// failure of one host does not stop the others.
func Apply(bao *openbao.Client, r Rollout) (*Plan, *fleet.Diff) {
	observed, diff := r.compare(bao)
	p, planned := &Plan{bao: bao, lock: &observed.Lock, lockTTL: 5 * time.Minute}, shellCommands(diff.Changes())
	if p.Err() != nil || diff.Empty() && len(diff.Migrations()) == 0 {
		return p, diff
	}
	checkPlugin(bao, diff)
	step := p.add("")
	step.script = slices.Clone(planned)
	for _, d := range diff.BySSH() {
		if target := &r.Fleet.Find(d.Host).SSH; !target.UserNamed && !d.Here {
			target.User = r.Shell.User(bao.Context(), target.Host)
			d.SSH = target.String()
		}
		step.script = append(step.script, termsafe.Line("# then omen apply has "+d.Host+" "+describeTask(d)+" by "+d.SSH))
	}
	step.action = func(bao *openbao.Client) error {
		observed, diff := r.compare(bao) // again, since the command bao takes no lock
		checkUnchanged(bao, planned, shellCommands(diff.Changes()))
		return (&applier{Rollout: r, observed: observed}).run(bao, diff)
	}
	return p, diff
}

func describeTask(d *fleet.Difference) string {
	switch {
	case d.Joins:
		return "join"
	case len(d.Renews) > 0:
		return "renew"
	}
	return "upgrade"
}

// checkPlugin refuses to upgrade agents past the plugin.
func checkPlugin(bao *openbao.Client, diff *fleet.Diff) {
	for _, d := range diff.Hosts {
		if d.Upgrade == nil || d.New {
			continue
		}
		if order, _ := fleet.CompareVersions(bao.Plugin, d.Upgrade.To); order < 0 {
			bao.Failf("upgrade the plugin first: install its package on every node, then run omen init", "the plugin has the version %s, which is older than omen-agent %s", bao.Plugin, d.Upgrade.To)
		}
	}
}

// compare reads OpenBao, and compares it with the file.
func (r Rollout) compare(bao *openbao.Client) (*fleet.Observed, *fleet.Diff) {
	observed := observe(bao, r.Fleet.Hosts)
	diff, err := fleet.Compare(r.Fleet, observed, r.Options)
	if bao.Fail(err); len(r.Only) == 0 {
		return observed, diff
	}
	for _, d := range diff.Hosts {
		if len(d.Frees) > 0 { // if names move, all hosts have to change in their order
			bao.Failf("run omen apply first", "%s changes the names of another host", d.Host)
		}
	}
	diff.Only(r.Only)
	return observed, diff
}

// observe reads all that a comparison with these hosts needs.
func observe(bao *openbao.Client, hosts []*fleet.Host) *fleet.Observed {
	o, listed := fleet.NewObserved(bao.Fleet()), map[string]bool{}
	if o.Time = time.Now(); o.Digest == "" {
		bao.Failf("run omen init", "this OpenBao is not set up for hosts")
	}
	for _, h := range bao.Hosts() {
		o.Hosts[h.Name], listed[h.Name] = h, true
	}
	for i, state := range openbao.Each(hosts, func(h *fleet.Host) *bootpolicy.State { return bootStateToEnforce(bao, h, o.Role) }) {
		o.Booted[hosts[i].Name], listed[hosts[i].Name], listed[hosts[i].Was] = state, true, true
	}
	for _, mount := range o.Mounts() {
		if o.Authorities[mount] = bao.Chain(mount, "default"); o.Authorities[mount] == nil {
			bao.Failf("create one with omen init", "%s has no CA", mount)
		}
	}
	for _, role := range bao.Roles(o.Mounts(), func(host string) bool { return listed[host] }) {
		o.Roles[role.Path()] = role
	}
	o.Policies = bao.HostPolicies()
	o.KnownRoots = KnownRoots(bao)
	observeReported(bao, o, hosts)
	observeSecrets(bao, o, hosts)
	observeEKClasses(bao, o, hosts)
	observeKeylime(bao, o, hosts)
	return o
}

// KnownRoots returns a function that reads the fingerprints of the roots in all stored join
// documents, when it is first called. It returns none if the token may not list the documents.
func KnownRoots(bao *openbao.Client) func() []string {
	return sync.OnceValue(func() (digests []string) {
		bao.IfAllowed(func(bao *openbao.Client) { digests = fleet.RootDigests(storedDocuments(bao)...) })
		return digests
	})
}

// baseJoinCommand returns the join command without a host's programs.
func (r Rollout) baseJoinCommand(bao *openbao.Client) []string {
	command := JoinLine(bao, nil)
	for _, fingerprint := range r.Options.TrustRoots {
		command = append(command, "--trust-root="+fingerprint)
	}
	return command
}

// observeSecrets asks which secrets have a value. It reads no value.
func observeSecrets(bao *openbao.Client, o *fleet.Observed, hosts []*fleet.Host) {
	if !slices.ContainsFunc(hosts, func(h *fleet.Host) bool { return len(h.Secrets) > 0 }) {
		return
	}
	if o.KV = bao.KV(); o.KV != openbao.KVVersion2 {
		return
	}
	var paths []string
	for _, h := range hosts {
		paths = append(paths, o.ToAsk(h)...)
	}
	paths = slices.Compact(slices.Sorted(slices.Values(paths)))
	type lookup struct{ has, known bool }
	for i, result := range openbao.Each(paths, func(path string) (result lookup) { result.has, result.known = bao.HasValue(path); return result }) {
		if result.known {
			o.Values[paths[i]] = result.has
		}
	}
}

// observeReported reads the certificates and the documents that these hosts say they have.
func observeReported(bao *openbao.Client, o *fleet.Observed, hosts []*fleet.Host) {
	var reported []report.Certificate
	for _, h := range hosts {
		r := cmp.Or(o.Hosts[h.Name].Reported(), o.Hosts[h.Was].Reported())
		if r == nil || r.Document == "" {
			continue
		}
		if _, cached := o.Earlier[r.Document]; !cached && r.Document != o.Digest {
			o.Earlier[r.Document] = bao.Document(r.Document)
		}
		reported = append(reported, r.Certificates...)
	}
	reported = slices.DeleteFunc(reported, func(c report.Certificate) bool { return c.Serial == "" })
	for i, cert := range openbao.Each(reported, func(c report.Certificate) *x509.Certificate { return bao.Certificate(o.MountOf(c.Name), c.Serial) }) {
		if cert != nil { // another host may report the same serial number for a mount that lacks it
			o.Installed[reported[i].Serial] = cert
		}
	}
}

// bootStateToEnforce reads the last boot state of a host whose boot is to be enforced. It may be nil.
func bootStateToEnforce(bao *openbao.Client, h *fleet.Host, role string) *bootpolicy.State {
	if h.Boot == fleet.BootEnforce {
		for _, b := range bao.Boots(h.Name) {
			if b.Role == role {
				return &b.State
			}
		}
	}
	return nil
}
