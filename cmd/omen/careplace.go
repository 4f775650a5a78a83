// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"
	"time"

	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/termsafe"
)

type caReplaceCommand struct {
	Without []string     `placeholder:"HOST" help:"Do not wait for this host. Can be repeated."`
	Domain  []domainFlag `placeholder:"NAME" help:"Limit the new root to the DNS names in this domain; see above. Can be repeated. Default: the limits of the old root."`
	Yes     bool         `short:"y" help:"Do not ask for confirmation."`
}

// Help returns the long description for "omen ca replace --help".
func (*caReplaceCommand) Help() string {
	return `The first run creates new CAs, also for Keylime's clients, and has the old roots sign the new ones. Hosts add them
within an hour. The second run issues from the new CAs, once all hosts trust them. The third deletes the old CAs and
their keys, once no certificate of theirs is in force. If it is interrupted, run it again. Exit code 10 means that the
replacement is not finished; a run after exit code 0 begins another one.

Do not use it if somebody else has had the key of a root: hosts would accept a successor of theirs too. Then create a CA
with omen init --pki NAME, and have every host join again.

` + domainHelp + ` If the new root has a domain limit, Erlang clients that trust the old root reject
the new certificates between the second and the third run.`
}

// caReplaceOutput is the JSON output of "omen ca replace".
type caReplaceOutput struct {
	Steps    []*admin.Step   `json:"steps"`
	Finished bool            `json:"finished"`
	Next     *admin.Rotation `json:"next,omitempty"`
}

// Run executes the next stage of the CA rotation, if its preconditions are met. It then prints what
// the rotation is waiting for.
func (c *caReplaceCommand) Run(s *session, bao *openbao.Client) error {
	options := admin.RotationOptions{SkipHosts: c.Without, Domains: domainNames(c.Domain)}
	rotation := admin.ReplaceCA(bao, options)
	progress := caReplaceOutput{Steps: append([]*admin.Step{}, rotation.Steps...), Next: rotation}
	if len(rotation.Steps) > 0 {
		if err := s.executePlan(rotation.Plan, c.Yes, "Continue?"); err != nil {
			return err
		}
		progress.Finished = rotation.Stage == admin.StageDelete
		progress.Next = nil
		if !progress.Finished {
			progress.Next = admin.ReplaceCA(bao, options)
		}
	}
	if err := showResultOrError(s, bao, progress, printRotationProgress); err != nil {
		return err
	}
	return errorIfDifferent(!progress.Finished)
}

func printRotationProgress(w io.Writer, progress caReplaceOutput) {
	switch rotation := progress.Next; {
	case progress.Finished:
		termsafe.Fprintf(w, "The CAs are replaced. Hosts drop the old roots within an hour.\n")
	case len(rotation.LaggingHosts) > 0:
		printPendingHosts(w, rotation)
	case rotation.OldCertificates > 0:
		termsafe.Fprintf(w, "The new CAs issue. Certificates of the old ones that are in force: %d. Run omen ca replace again after %s.\n", rotation.OldCertificates, formatLocalTime(rotation.LastOldCertificate.NotAfter.Add(time.Minute)))
		termsafe.Fprintf(w, "The last to end is for %s. If it is not in use: %s\n", abbreviateList(rotation.LastOldCertificate.Names), rotation.LastOldCertificate.Revoke().String())
		printRestartWarning(w)
	case rotation.Stage == admin.StageDelete:
		termsafe.Fprintf(w, "No certificate of the old CAs is in force. Run omen ca replace again to delete them.\n")
		printRestartWarning(w)
	case rotation.Stage == admin.StageSwitch:
		termsafe.Fprintf(w, "No host is waited for. Run omen ca replace again to issue from the new CAs.\n")
	default:
		termsafe.Fprintf(w, "Run omen ca replace again to continue.\n")
	}
}

// printRestartWarning reminds the operator to restart programs before the last stage of a CA
// rotation. That stage removes the cross-signed certificate, and programs that trust only the old
// root still need it.
func printRestartWarning(w io.Writer) {
	termsafe.Fprintf(w, "Before the last run, restart the programs that use the system trust store: they see the new root only after a restart.\n")
}

func printPendingHosts(w io.Writer, rotation *admin.Rotation) {
	termsafe.Fprintf(w, "%d of %d hosts trust the new roots. Waiting for:\n", rotation.Hosts-len(rotation.LaggingHosts), rotation.Hosts)
	for _, m := range rotation.LaggingHosts {
		reason := "it follows within an hour, or at once by omen-agent renew there"
		switch {
		case m.State != openbao.StateActive:
			reason = "it is " + m.State
		case m.ReportsNoRoots:
			reason = "its omen-agent reports no roots: upgrade it, or give a push agent's host push_agent = true in fleet.toml"
		}
		termsafe.Fprintf(w, "  %s\tseen %s\t%s\n", m.Host, formatAgo(m.LastSeen, time.Now()), reason)
	}
	termsafe.Fprintf(w, "Run omen ca replace again to continue. To go on without a host: omen ca replace --without HOST\n")
}
