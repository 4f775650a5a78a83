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
	Without []string `placeholder:"HOST" help:"Do not wait for this host. Can be repeated."`
	Domain  []domain `placeholder:"NAME" help:"Limit the new root to the DNS names in this domain; see above. Can be repeated. Default: the limits of the old root."`
	Yes     bool     `short:"y" help:"Do not ask for confirmation."`
}

// Help is the longer text of omen ca replace --help.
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

// progress is what omen ca replace says at last.
type progress struct {
	Made     []*admin.Step      `json:"steps"`
	Finished bool               `json:"finished"`
	Next     *admin.Replacement `json:"next,omitempty"`
}

// Run makes the next stage if it is due, and says what the one after it waits for.
func (c *caReplaceCommand) Run(j *job, bao *openbao.Client) error {
	choice := admin.Succession{Without: c.Without, Domains: namesOf(c.Domain)}
	r := admin.ReplaceCA(bao, choice)
	p := progress{Made: append([]*admin.Step{}, r.Steps...), Next: r}
	if len(r.Steps) > 0 {
		if err := j.carryOut(r.Plan, c.Yes, "Continue?"); err != nil {
			return err
		}
		if p.Finished, p.Next = r.Stage == admin.StageDelete, nil; !p.Finished {
			p.Next = admin.ReplaceCA(bao, choice)
		}
	}
	if err := report(j, bao, p, progressText); err != nil {
		return err
	}
	return differs(!p.Finished)
}

func progressText(w io.Writer, p progress) {
	switch r := p.Next; {
	case p.Finished:
		termsafe.Fprintf(w, "The CAs are replaced. Hosts drop the old roots within an hour.\n")
	case len(r.Missing) > 0:
		missingText(w, r)
	case r.InForce > 0:
		termsafe.Fprintf(w, "The new CAs issue. Certificates of the old ones that are in force: %d. Run omen ca replace again after %s.\n", r.InForce, when(r.Last.Ends.Add(time.Minute)))
		termsafe.Fprintf(w, "The last to end is for %s. If it is not in use: %s\n", some(r.Last.Names), r.Last.Revoke().String())
		restartText(w)
	case r.Stage == admin.StageDelete:
		termsafe.Fprintf(w, "No certificate of the old CAs is in force. Run omen ca replace again to delete them.\n")
		restartText(w)
	case r.Stage == admin.StageSwitch:
		termsafe.Fprintf(w, "No host is waited for. Run omen ca replace again to issue from the new CAs.\n")
	default:
		termsafe.Fprintf(w, "Run omen ca replace again to continue.\n")
	}
}

// restartText warns that the last run ends the cross certificate, on which programs with only the old root depend.
func restartText(w io.Writer) {
	termsafe.Fprintf(w, "Before the last run, restart the programs that use the system trust store: they see the new root only after a restart.\n")
}

func missingText(w io.Writer, r *admin.Replacement) {
	termsafe.Fprintf(w, "%d of %d hosts trust the new roots. Waiting for:\n", r.Hosts-len(r.Missing), r.Hosts)
	for _, m := range r.Missing {
		why := "it follows within an hour, or at once by omen-agent renew there"
		switch {
		case m.State != openbao.Active:
			why = "it is " + m.State
		case m.Silent:
			why = "its omen-agent reports no roots: upgrade it, or give a push agent's host push_agent = true in fleet.toml"
		}
		termsafe.Fprintf(w, "  %s\tseen %s\t%s\n", m.Host, ago(m.LastSeen, time.Now()), why)
	}
	termsafe.Fprintf(w, "Run omen ca replace again to continue. To go on without a host: omen ca replace --without HOST\n")
}
