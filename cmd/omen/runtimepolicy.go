// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"

	"funlab.casa/omen/internal/operator/runtimepolicy"
	"funlab.casa/omen/internal/util/termsafe"
)

type runtimePolicyCommand struct {
	Create createPolicyCommand `cmd:"" help:"Create a runtime policy from a trusted image."`
	Add    addToPolicyCommand  `cmd:"" help:"Allow new packages in a runtime policy."`
}

type runtimePolicyArgs struct {
	Name    string   `arg:"" placeholder:"POLICY" help:"Name of the policy in Keylime's verifier."`
	Sources []string `arg:"" sep:"none" placeholder:"SOURCE" help:"A .deb file, an .rpm file, or a directory with the root file system of an image."`
}

type createPolicyCommand struct {
	runtimePolicyArgs `embed:""`
}

// Help returns the long description for "omen runtime-policy create --help".
func (*createPolicyCommand) Help() string {
	return `Stores a new policy in Keylime's verifier that allows the programs, libraries and kernel modules in the
sources. It never replaces a policy. To use the policy, put its name into a host's attest setting.

Run it on the tenant's host, because it calls keylime-policy and keylime_tenant. It trusts the sources, so
never take them from an attested host.`
}

// Run creates the policy.
func (c *createPolicyCommand) Run(s *session) error {
	result, err := runtimepolicy.Create(s.ctx, c.Name, c.Sources)
	if err != nil {
		return err
	}
	return showResult(s, result, func(w io.Writer, r runtimepolicy.Result) {
		termsafe.Fprintf(w, "Created runtime policy %q with %s.\n", r.Policy, termsafe.Count(r.Total, "digest"))
	})
}

type addToPolicyCommand struct {
	runtimePolicyArgs `embed:""`
}

// Help returns the long description for "omen runtime-policy add --help".
func (*addToPolicyCommand) Help() string {
	return `Merges the programs in the sources into a policy in Keylime's verifier. Do this before any host installs
them. Earlier versions stay allowed, attestation continues, and no failed attestation is cleared.

Run it on the tenant's host, because it calls keylime-policy and keylime_tenant. It also needs dpkg-deb or
rpm. It does not check the signatures of packages, so never take them from an attested host.`
}

// Run extends the policy.
func (c *addToPolicyCommand) Run(s *session) error {
	result, err := runtimepolicy.Add(s.ctx, c.Name, c.Sources)
	if err != nil {
		return err
	}
	return showResult(s, result, func(w io.Writer, r runtimepolicy.Result) {
		termsafe.Fprintf(w, "Runtime policy %q allows these programs: added %s, %d in total.\n", r.Policy, termsafe.Count(r.Added, "digest"), r.Total)
	})
}
