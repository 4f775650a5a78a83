// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"io"
	"strings"

	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/termsafe"
)

type quarantineCommand struct {
	Names  []string `arg:"" help:"Hosts, or patterns such as web*."`
	Revoke bool     `help:"Also revoke its certificates."`
	Yes    bool     `short:"y" help:"Do not ask for confirmation."`
}

// Help is the longer text of omen quarantine --help.
func (*quarantineCommand) Help() string {
	return `The host can no longer log in. Its tokens stop working at once if you may disable identities, as with the policy
omen-operator. Otherwise they expire within 15 minutes. Its record, names and policy are kept: omen enable allows it
again. With --revoke, exit code 10 means that some certificates were not revoked: check them yourself.`
}

// stopped is what became of a host and of its certificates.
type stopped struct {
	*admin.Plan
	*admin.Revocation
}

// Run puts hosts in quarantine.
func (c *quarantineCommand) Run(j *job, bao *openbao.Client) error {
	names := admin.Expand(bao, c.Names)
	p := admin.Quarantine(bao, names...)
	if !c.Revoke {
		return j.do(p, c.Yes)
	}
	err := j.carryOut(p, c.Yes, "Continue, and revoke its certificates?")
	if p.Done == 0 {
		return err
	}
	live := admin.LiveTokens(bao, names...)  // before the certificates are listed
	revoke, r := admin.Revoke(bao, names...) // only now, when the hosts get no more
	r.Missing = append(r.Missing, live...)
	if failed := revoke.Do(); failed != nil {
		r.Missing, err = append(r.Missing, failed.Error()), cmp.Or(err, failed)
	}
	showErr := show(j, stopped{p, r}, revokedText) // also after a failure: it lists what was revoked
	if err := cmp.Or(err, showErr); err != nil {
		return err
	}
	return differs(len(r.Shared)+len(r.Missing) > 0)
}

func revokedText(w io.Writer, s stopped) {
	if s.Done == len(s.Steps) {
		termsafe.Fprintf(w, "logins are refused from now on\n")
	}
	for _, c := range s.Revoked {
		termsafe.Fprintf(w, "revoked: %s, serial number %s\n", strings.Join(c.Names, ", "), c.Serial)
	}
	for _, c := range s.Shared {
		termsafe.Fprintf(w, "not revoked: %s may belong to %s. If it does not: %s\n", strings.Join(c.Names, ", "), strings.Join(c.Hosts, " or "), c.Revoke())
	}
	printEach(w, "not revoked: %s\n", s.Missing)
	if len(s.Revoked)+len(s.Shared)+len(s.Missing) == 0 {
		termsafe.Fprintf(w, "the host has no valid certificate\n")
	}
}
