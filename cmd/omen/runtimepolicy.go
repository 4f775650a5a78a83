// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"

	"funlab.casa/omen/internal/operator/runtimepolicy"
	"funlab.casa/omen/internal/util/termsafe"
)

type runtimePolicyCommand struct {
	Create createPolicyCommand   `cmd:"" help:"Create a runtime policy from a trusted image."`
	Add    addToPolicyCommand    `cmd:"" help:"Allow files, containers or packages for a host, or in a runtime policy."`
	Check  checkPolicyCommand    `cmd:"" help:"List what a host has run that a runtime policy lacks."`
	Export exportPoliciesCommand `cmd:"" help:"Save the verifier's runtime policies in a new directory."`
	Import importPoliciesCommand `cmd:"" help:"Store exported runtime policies in the verifier."`

	Serve servePolicyCommand `cmd:"" hidden:"" help:"Answer a request of \"add\" or \"check\" from another machine."`
}

type ruleFlags struct {
	Exclude []string `sep:"none" placeholder:"REGEX" help:"Allow every file whose path starts with a match. Can be repeated."`
	IMAKey  []string `name:"ima-key" sep:"none" placeholder:"FILE" help:"Allow every file with an IMA signature from this certificate or public key. Can be repeated."`
}

func (a ruleFlags) inputs(sources []string) runtimepolicy.Inputs {
	return runtimepolicy.Inputs{Sources: sources, Excludes: a.Exclude, KeyFiles: a.IMAKey}
}

type createPolicyCommand struct {
	Name      string `arg:"" placeholder:"POLICY" help:"Name of the policy in Keylime's verifier."`
	ruleFlags `embed:""`
	Sources   []string `arg:"" sep:"none" placeholder:"SOURCE" help:"A directory with the root file system of an image, or any other source of \"omen runtime-policy add\"."`
	Replace   bool     `help:"Discard an existing policy with this name. Hosts that still run versions which the sources lack fail attestation after their next reboot or outage."`
	Yes       bool     `short:"y" help:"With --replace, do not ask for confirmation."`
}

// Help returns the long description for "omen runtime-policy create --help".
func (*createPolicyCommand) Help() string {
	return `Stores a new policy in Keylime's verifier that allows the programs, libraries, kernels and modules in the
sources. To use the policy, put its name into a host's attest setting.

Run it on the tenant's host, because it needs the tenant's certificate. --ima-key also needs keylime-policy.
The command trusts the sources, so never take them from an attested host.`
}

// Run creates the policy.
func (c *createPolicyCommand) Run(s *session) error {
	result, err := c.create(s)
	if err != nil {
		return err
	}
	return showResult(s, result, func(w io.Writer, r runtimepolicy.Result) {
		termsafe.Fprintf(w, "Created runtime policy %q with %s.\n", r.Policy, termsafe.Count(r.Total, "digest"))
		printAddedRules(w, r)
	})
}

func (c *createPolicyCommand) create(s *session) (runtimepolicy.Result, error) {
	if !c.Replace {
		return runtimepolicy.Create(s.ctx, c.Name, c.inputs(c.Sources))
	}
	return runtimepolicy.Replace(s.ctx, c.Name, c.inputs(c.Sources), func(warnings []string) error {
		printEach(s.stderr, "warning: %s\n", warnings)
		return s.confirm(c.Yes, "Replace the policy?")
	})
}

func printAddedRules(w io.Writer, r runtimepolicy.Result) {
	printEach(w, "Added the exclusion %s\n", r.AddedExcludes)
	if r.AddedKeys > 0 {
		termsafe.Fprintf(w, "Added %s.\n", termsafe.Count(r.AddedKeys, "signing key"))
	}
}
