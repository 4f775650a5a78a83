// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strconv"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/keylimetenant"
	"funlab.casa/omen/internal/operator/runtimepolicy"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

type addToPolicyCommand struct {
	Name        string `arg:"" placeholder:"HOST|POLICY" help:"Name of a policy in Keylime's verifier. If there is none, the name of a host, or the UUID of its Keylime agent."`
	ruleFlags   `embed:""`
	Sources     []string `arg:"" optional:"" sep:"none" placeholder:"SOURCE" help:"A directory, a tar archive, a .deb file, an .rpm file, or a list in sha256sum format. - reads an archive or a list from standard input."`
	At          string   `placeholder:"PATH" help:"Directory on the hosts that each directory or tar archive stands for. No entry can leave it. Default: /."`
	tenantFlags `embed:""`
}

// Help returns the long description for "omen runtime-policy add --help".
func (*addToPolicyCommand) Help() string {
	return `Merges the programs in the sources into a policy in Keylime's verifier, and prints a few of their paths. Do
this before any host runs them. Earlier versions stay allowed, attestation continues, and no failed attestation
is cleared. The command waits until the verifier uses the new policy, which takes up to twice its quote_interval.

A host stands for the policy in its attest setting, or for omen-local if it has attest_programs and attest = true.
The change applies to every host that shares that policy. The command creates omen-local if necessary, and also
waits until the hosts' own policies have the change. After you add a .deb file, those hosts can install that file.

` + tenantHelp + `

The command trusts the sources, and checks no signature. An intruder on a host can put any program into the files
that you take from it. A package needs dpkg-deb or rpm, and --ima-key needs keylime-policy on the tenant's host.`
}

// Run extends the policy.
func (c *addToPolicyCommand) Run(s *session) error {
	if err := c.checkArguments(); err != nil {
		return err
	}
	tenant, err := c.tenant(s)
	if err != nil {
		return err
	}
	inputs := c.inputs(c.Sources)
	inputs.At = c.At
	rules, err := inputs.Read(s.ctx)
	if err != nil {
		return err
	}
	result, err := tenant.Allow(s.ctx, c.Name, rules)
	if errors.Is(err, keylimetenant.ErrNoPolicy) {
		policy, hostErr := c.policyOfHost(s, tenant.Fleet, err)
		if hostErr != nil {
			return hostErr
		}
		result, err = tenant.Allow(s.ctx, policy, rules)
	}
	if err != nil {
		return err
	}
	printEach(s.stderr, "warning: %s\n", result.Warnings)
	return showResult(s, result, printAllowed)
}

func (c *addToPolicyCommand) checkArguments() error {
	if c.At != "" && len(c.Sources) == 0 {
		return fmt.Errorf("%w: --at needs a directory, a tar archive, or - for standard input", errUsage)
	}
	if len(c.Sources)+len(c.Exclude)+len(c.IMAKey) == 0 {
		return fmt.Errorf("%w: expected a source, --exclude or --ima-key", errUsage)
	}
	return runtimepolicy.CheckEditable(c.Name)
}

// policyOfHost looks for a host with the name that no policy has. The fleet file goes first, so that programs can
// be added before the file is applied. file may be nil.
func (c *addToPolicyCommand) policyOfHost(s *session, file *fleet.Fleet, noPolicy error) (string, error) {
	h := file.Find(c.Name)
	switch {
	case h != nil && h.AttestPrograms:
		return cmp.Or(h.Policy, keylimestate.LocalPolicy), nil
	case h != nil && h.Policy != "":
		return h.Policy, nil
	}
	// A script may have named a missing policy, so an error of OpenBao must not replace that cause.
	if policy := editablePolicy(s.open(c.File).KeylimeRecord(c.Name)); policy != "" {
		return policy, nil
	}
	if h != nil {
		return "", errhint.Errorf("turn on attest_programs for the host, or name a policy such as "+keylimestate.LocalPolicy,
			"the host %s has neither attest_programs nor a named runtime policy", c.Name)
	}
	return "", errhint.Errorf("the name of a host works in the directory of the fleet file, or with access to OpenBao. Otherwise, "+errhint.Of(noPolicy), "%w", noPolicy)
}

// editablePolicy returns the name of a host's additions or named policy, or "".
func editablePolicy(record keylimestate.Record) string {
	if record.WantsPrograms() {
		return record.Settings.Additions()
	}
	if keylimestate.IsHostPolicy(record.Status.Policy) { // attest_programs has just ended
		return ""
	}
	return record.Status.Policy
}

func printAllowed(w io.Writer, r runtimepolicy.Allowed) {
	termsafe.Fprintf(w, "Runtime policy %q allows these programs: added %s, %d in total.\n", r.Policy, termsafe.Count(r.Added, "digest"), r.Total)
	if len(r.Paths) > 0 {
		termsafe.Fprintf(w, "Their paths on the hosts include:\n")
	}
	for _, path := range r.Paths {
		termsafe.Fprintf(w, "  %s\n", strconv.Quote(path))
	}
	printAddedRules(w, r.Result)
}
