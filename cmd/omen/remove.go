// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"io"
	"strings"

	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

type removeCommand struct {
	Names  []string `arg:"" placeholder:"HOST" help:"Host names, or patterns such as 'web*'."`
	Revoke bool     `help:"First quarantine the hosts, and revoke their certificates."`
	Yes    bool     `short:"y" help:"Do not ask for confirmation."`
}

// Help returns the long description for "omen remove --help".
func (*removeCommand) Help() string {
	return `Deletes the host's PKI roles, policy, record and identity. Its TPM stays banned until you run "omen unban".
Remove the host from fleet.toml as well.

Without --revoke, the host's certificates stay valid until they expire, and omen can no longer find them.

With --revoke, exit code 10 means that the host was removed, but may still hold valid certificates. The
output lists them. If the revocation fails, the host stays quarantined instead. To remove it anyway, leave
out --revoke.`
}

// Run removes hosts from OpenBao and bans their TPMs.
func (c *removeCommand) Run(s *session, bao *openbao.Client) error {
	names := snapshot.ExpandPatterns(bao, c.Names)
	removal := admin.Remove(bao, names...)
	defer remindOfFleetFile(s, removal, names)
	if c.Revoke {
		return c.revokeAndRemove(s, removal, names)
	}
	removal.Notef("the certificates stay valid until they expire. Only --revoke revokes them, and not after the removal")
	return s.runPlan(removal, c.Yes)
}

// remindOfFleetFile prints the next step, if the removal has succeeded. Without a valid fleet.toml in this
// directory, it assumes that a file elsewhere lists the hosts.
func remindOfFleetFile(s *session, removal *plan.Plan, names []string) {
	if removal.Done == 0 || removal.Done < len(removal.Steps) {
		return
	}
	if file, err := s.readFleet(defaultFleetFile); err == nil {
		names = lists.Filter(names, func(name string) bool { return file.Find(name) != nil })
	}
	if len(names) > 0 {
		termsafe.Fprintf(s.stderr, "Next, delete %s from fleet.toml.\n", abbreviateList(names))
	}
}

func (c *removeCommand) revokeAndRemove(s *session, removal *plan.Plan, names []string) error {
	quarantine := admin.Quarantine(removal.Bao, names...)
	if err := quarantine.Err(); err != nil {
		return err
	}
	printEach(s.stderr, "  %s\n", stepDescriptions(quarantine))
	termsafe.Fprintf(s.stderr, "  revoke the certificates of %s\n", strings.Join(names, ", "))
	printEach(s.stderr, "  %s\n", stepDescriptions(removal))
	printEach(s.stderr, "note: %s\n", removal.Notes)
	if err := s.confirm(c.Yes, "Continue?"); err != nil {
		return err
	}
	if err := s.executeConfirmed(quarantine); err != nil {
		return err
	}
	revocation, err := revokeQuarantined(removal.Bao, names)
	if err != nil {
		termsafe.Fprintf(s.stderr, "note: nothing was removed. To remove the host anyway, leave out --revoke\n")
	}
	// The removal deletes the PKI roles, by which omen finds a host's certificates.
	if err == nil && revocation.BlocksRemoval {
		err = errhint.Errorf("fix the cause, and run the same command again. To remove the host anyway, leave out --revoke",
			"nothing was removed, because some certificates may still be valid. The quarantine is in effect")
	}
	if err == nil {
		err = s.executeConfirmed(removal)
	}
	showErr := showResult(s, quarantineOutput{removal, revocation}, printRemoval)
	if err := cmp.Or(err, showErr); err != nil {
		return err
	}
	return errorIfDifferent(revocation.IsIncomplete())
}

func printRemoval(w io.Writer, output quarantineOutput) {
	printRevokedCertificates(w, output.Revocation)
	if output.Done == len(output.Steps) {
		printCompletedSteps(w, output.Plan)
	}
}
