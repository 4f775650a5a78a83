// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"errors"
	"io"

	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/util/termsafe"
)

type quarantineCommand struct {
	Names  []string `arg:"" optional:"" placeholder:"HOST" help:"Host names, or patterns such as 'web*'."`
	Revoke bool     `help:"Also revoke the hosts' certificates."`
	Resume bool     `help:"Instead of quarantining a host, end a suspension of automatic quarantine."`
	Yes    bool     `short:"y" help:"Do not ask for confirmation."`
}

// Help returns the long description for "omen quarantine --help".
func (*quarantineCommand) Help() string {
	return `The host can no longer log in. Its record, names and policy are kept, so "omen enable" can undo the
quarantine.

The host's tokens stop working at once if your token may disable identities, as the omen-operator policy
allows. Otherwise they expire within 15 minutes.

With --revoke, exit code 10 means that the host may still hold valid certificates. The output lists them.`
}

// Validate requires either host names or --resume.
func (c *quarantineCommand) Validate() error {
	switch {
	case c.Resume && (len(c.Names) > 0 || c.Revoke):
		return errors.New("--resume cannot be combined with a host or --revoke")
	case !c.Resume && len(c.Names) == 0:
		return errors.New("expected HOST")
	}
	return nil
}

// quarantineOutput is the JSON output of "omen quarantine --revoke" and "omen remove --revoke".
type quarantineOutput struct {
	*plan.Plan
	*admin.Revocation
}

// Run quarantines hosts and, with --revoke, revokes their certificates.
func (c *quarantineCommand) Run(s *session, bao *openbao.Client) error {
	if c.Resume {
		return s.runPlan(admin.ResumeQuarantines(bao), c.Yes)
	}
	names := snapshot.ExpandPatterns(bao, c.Names)
	plan := admin.Quarantine(bao, names...)
	if !c.Revoke {
		return s.runPlan(plan, c.Yes)
	}
	err := s.executePlan(plan, c.Yes, "Continue, and revoke the certificates?")
	if plan.Done == 0 {
		return err
	}
	revocation, revokeErr := revokeQuarantined(bao, names)
	showErr := showResult(s, quarantineOutput{plan, revocation}, printRevocation) // even after a failure, list what was revoked
	if err := cmp.Or(err, revokeErr, showErr); err != nil {
		return err
	}
	return errorIfDifferent(revocation.IsIncomplete())
}

// revokeQuarantined revokes the certificates of hosts that can no longer get new certificates. Its result
// lists what was revoked even if there is an error.
func revokeQuarantined(bao *openbao.Client, names []string) (*admin.Revocation, error) {
	// Look for live tokens before listing the certificates, because a token could sign another.
	liveTokens := admin.ValidTokenWarnings(bao, names...)
	revokePlan, revocation := admin.Revoke(bao, names...)
	for _, warning := range liveTokens {
		revocation.AddBlocker(warning)
	}
	err := revokePlan.Execute()
	if err != nil {
		revocation.AddBlocker(err.Error())
	}
	return revocation, err
}

func printRevocation(w io.Writer, output quarantineOutput) {
	if output.Done == len(output.Steps) {
		termsafe.Fprintf(w, "logins are refused from now on\n")
	}
	printRevokedCertificates(w, output.Revocation)
}
