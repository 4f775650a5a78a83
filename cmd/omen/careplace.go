// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"
	"time"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/util/termsafe"
)

type caReplaceCommand struct {
	Without []string     `placeholder:"HOST" help:"Do not wait for this host. Can be repeated."`
	Domain  []domainFlag `placeholder:"NAME" help:"Limit the new root to this DNS domain and its subdomains. Can be repeated. Default: the old root's limits."`
	Yes     bool         `short:"y" help:"Do not ask for confirmation."`
}

// Help returns the long description for "omen ca replace --help".
func (*caReplaceCommand) Help() string {
	return `Each run performs the next of three steps, and exits with code 10 until the rotation is finished. If a run
is interrupted, run it again. If no rotation is under way, it asks whether to start one.

The first run creates new CAs, including one for Keylime's clients, and signs them with the old roots. Hosts
pick them up within an hour. Once all hosts trust them, the second run starts issuing from the new CAs. Once
no certificate from the old CAs is still valid, the third run deletes the old CAs and their keys from the
mounts that omen has created.

Do not use this command if a root's private key was stolen, because hosts would also accept a new root that
the thief has signed. Instead, create a new CA with "omen init --pki pki_new_int", and join every host again.

` + domainHelp + `

If the new root is limited to a domain, Erlang clients that trust the old root reject the new certificates
between the second and the third run.`
}

// caReplaceOutput is the JSON output of "omen ca replace".
type caReplaceOutput struct {
	Steps    []*plan.Step    `json:"steps"`
	Finished bool            `json:"finished"`
	Next     *setup.Rotation `json:"next,omitempty"`

	file *fleet.Fleet // nil without a valid fleet file
}

// Run executes the next stage of the CA rotation, if its preconditions are met. It then prints what
// the rotation is waiting for.
func (c *caReplaceCommand) Run(s *session, bao *openbao.Client) error {
	options := setup.RotationOptions{SkipHosts: c.Without, Domains: domainNames(c.Domain)}
	rotation := setup.ReplaceCA(bao, options)
	progress := caReplaceOutput{Steps: append([]*plan.Step{}, rotation.Steps...), Next: rotation}
	if len(rotation.Steps) > 0 {
		question := "Continue?"
		if rotation.IsNew {
			question = "No rotation is under way. Start one, with a new root for all clients?"
		}
		if err := s.executePlan(rotation.Plan, c.Yes, question); err != nil {
			return err
		}
		progress.Finished = rotation.Stage == setup.StageDelete
		progress.Next = nil
		if !progress.Finished {
			progress.Next = setup.ReplaceCA(bao, options)
		}
	}
	progress.file, _ = s.readOptionalFleet("") // only a hint depends on the file
	if err := showResultOrError(s, bao, progress, printRotationProgress); err != nil {
		return err
	}
	return errorIfDifferent(!progress.Finished)
}

func printRotationProgress(w io.Writer, progress caReplaceOutput) {
	switch rotation := progress.Next; {
	case progress.Finished:
		termsafe.Fprintf(w, "The CAs are replaced. The rotation is finished, and hosts will remove the old roots within an hour.\n")
	case len(rotation.LaggingHosts) > 0:
		printPendingHosts(w, rotation, progress.file)
	case len(rotation.PinnedRoles) > 0:
		termsafe.Fprintf(w, "The new CAs are issuing, except for these roles, whose issuer_ref names an old CA:\n")
		printEach(w, "  %s\n", rotation.PinnedRoles)
		termsafe.Fprintf(w, "The rotation waits until no role does. See \"If other clients use the mount\" in /usr/share/doc/omen/docs/cas.md.\n")
	case rotation.OldCertificates > 0:
		termsafe.Fprintf(w, "The new CAs are issuing. Certificates from the old CAs that are still valid: %d. Run the same command again after %s.\n", rotation.OldCertificates, termsafe.Time(rotation.LastOldCertificate.NotAfter.Add(time.Minute)))
		termsafe.Fprintf(w, "The last one to expire is for %s, with the serial number %s in %s. The rotation does not wait for revoked certificates.\n",
			abbreviateList(rotation.LastOldCertificate.Names), rotation.LastOldCertificate.Serial, rotation.LastOldCertificate.Mount)
		printRestartWarning(w)
	case rotation.Stage == setup.StageDelete:
		termsafe.Fprintf(w, "No certificate from the old CAs is still valid. Run the same command again to delete the old CAs.\n")
		printRestartWarning(w)
	case rotation.Stage == setup.StageSwitch:
		termsafe.Fprintf(w, "No hosts left to wait for. Run the same command again to start issuing from the new CAs.\n")
	default:
		termsafe.Fprintf(w, "Run the same command again to continue.\n")
	}
}

// printRestartWarning reminds the operator to restart programs before the last stage of a CA
// rotation. That stage removes the cross-signed certificate, and programs that trust only the old
// root still need it.
func printRestartWarning(w io.Writer) {
	termsafe.Fprintf(w, "Before the last run, restart the programs that use the system trust store: they see the new root only after a restart.\n")
}

func printPendingHosts(w io.Writer, rotation *setup.Rotation, file *fleet.Fleet) {
	termsafe.Fprintf(w, "%d of %d hosts trust the new roots. Waiting for:\n", rotation.Hosts-len(rotation.LaggingHosts), rotation.Hosts)
	for _, m := range rotation.LaggingHosts {
		reason := "it picks up the new roots within an hour, or run \"omen-agent renew\" on it now"
		switch entry := file.Find(m.Host); {
		case m.State != openbao.StateActive:
			reason = "it is " + m.State
		case m.Restricted:
			reason = "it is restricted by require_attestation, and cannot renew. For the cause, run: " + termsafe.Command("omen", "host", m.Host)
		case m.ReportsNoRoots:
			reason = "its omen-agent reports no roots. Upgrade omen-agent or, if the host runs Keylime's push agent, set push_agent = true in fleet.toml"
		case entry != nil && entry.MayConnect():
			reason = `it picks up the new roots within an hour, or run "` + termsafe.Command("omen", "renew", m.Host) + `" now`
		}
		termsafe.Fprintf(w, "  %s\tlast seen %s\t%s\n", m.Host, formatAgo(m.LastSeen, time.Now()), reason)
	}
	termsafe.Fprintf(w, "Run the same command again to continue. To skip a host, add --without HOST\n")
}
