// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"
	"maps"
	"slices"
	"time"

	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

type baselineCommand struct {
	Promote promoteCommand `cmd:"" help:"Accept the current boot of one or more hosts."`
}

type promoteCommand struct {
	renewFlags `embed:""`
	Names      []string     `arg:"" name:"name" placeholder:"HOST" help:"Host names, or patterns such as 'web*'."`
	Role       string       `help:"Use the boot state that the host logged in with under this auth role. Needed only if it has several roles."`
	Baseline   string       `placeholder:"NAME" help:"Baseline to add the boot state to. Default: the host's own list if it has one, or else the role's baseline."`
	For        durationFlag `placeholder:"DURATION" help:"Accept the boot state only for this long, such as 30d. A host's own list does not support this. Default: until you remove it."`
	Yes        bool         `short:"y" help:"Do not ask for confirmation."`
}

// Help returns the long description for "omen baseline promote --help".
func (*promoteCommand) Help() string {
	return `Accepts the boot of each host's last login, for example after a firmware update. It first shows each
distinct change once. A pattern selects the active hosts whose boot is refused or matches no baseline.

A host with boot = "signed" or "enforce" has its own list of boots, so no other host is affected. Otherwise
the boot is added to a baseline, which applies to all hosts of the role. Earlier boots stay accepted, so a
host can still boot its previous software.`
}

// Run adds the most recent boot of each host to the accepted boots.
func (c *promoteCommand) Run(s *session, bao *openbao.Client) error {
	p, boots := admin.Promote(bao, c.Names, admin.PromoteOptions{Role: c.Role, Baseline: c.Baseline, TTL: time.Duration(c.For)})
	if p.Err() == nil {
		printBootChanges(s.stderr, boots)
	}
	refused := lists.Filter(slices.Sorted(maps.Keys(boots)), func(name string) bool { return !boots[name].Accepted })
	return c.runPlanAndRenew(s, p, c.Yes, refused)
}

// printBootChanges prints each distinct change once, under the hosts that have it.
func printBootChanges(w io.Writer, boots map[string]*openbao.BootVerdict) {
	var changes []string
	hosts := map[string][]string{}
	for _, name := range slices.Sorted(maps.Keys(boots)) {
		lines := describePromotedBoot(*boots[name])
		if boots[name].UpgradesRecord() { // the old comparison has no finding for an added initrd
			lines = append(lines, boots[name].Signed.Describe()...)
		}
		for _, change := range lines {
			changes = lists.Union(changes, change)
			hosts[change] = lists.Union(hosts[change], name)
		}
	}
	var heading []string
	for _, change := range changes {
		if !slices.Equal(heading, hosts[change]) {
			heading = hosts[change]
			termsafe.Fprintf(w, "Boot state of %s:\n", abbreviateList(heading))
		}
		termsafe.Fprintf(w, "  %s\n", change)
	}
}

// describePromotedBoot describes what an operator accepts by promoting a boot.
func describePromotedBoot(b openbao.BootVerdict) []string {
	if signed := b.SignedFindings(); len(signed) > 0 && len(signed) == len(b.Findings) {
		return signed
	}
	if len(b.Changes) > 0 { // they say more than the PCR digest, which differs between hosts
		b.Findings = lists.Filter(b.Findings, func(f bootpolicy.Finding) bool { return f.Check != bootpolicy.PCRValues || f.PCR != nil })
	}
	if len(b.Findings)+len(b.Changes) == 0 {
		return []string{"no change is on record"}
	}
	return append(describeBootFindings(&b), describeBootChanges(&b)...)
}
