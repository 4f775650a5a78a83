// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"slices"
	"strings"
	"sync"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/fleet"
	"funlab.casa/omen/internal/grant"
	"funlab.casa/omen/internal/openbao"
)

// Quarantine refuses the logins of hosts, and then the tokens that they have.
func Quarantine(bao *openbao.Client, names ...string) *Plan {
	p := &Plan{bao: bao, urgent: true}
	for _, name := range p.setState(names, "quarantine", "can no longer log in") {
		p.setDisabled(name, true, "refused")
		p.noteSecrets(name)
	}
	return p
}

// noteSecrets names the secrets that a host may have copied. A token that may not read its policy is not stopped by that.
func (p *Plan) noteSecrets(host string) {
	if names := fleet.SecretsIn(p.bao.Try().Policy(attest.HostPolicy(host)), host); len(names) > 0 {
		p.note("%s may have a copy of these secrets, so change their values: %s", host, strings.Join(names, ", "))
	}
}

// Enable undoes [Quarantine].
func Enable(bao *openbao.Client, names ...string) *Plan {
	p := &Plan{bao: bao, urgent: true}
	for _, name := range p.setState(names, "enable", "can log in again") {
		p.setDisabled(name, false, "accepted again")
	}
	slices.Reverse(p.Steps) // OpenBao refuses the login of a disabled identity
	return p
}

// setState changes the state of hosts, and returns those that may exist. It also tries a host
// whose record it may not read.
func (p *Plan) setState(names []string, act, effect string) (found []string) {
	for _, name := range names {
		if try := p.bao.Try(); attest.CheckHostName(name) != nil || try.Host(name).State == "" && try.Err() == nil {
			p.impossible(name+" "+effect, noHost(name))
			continue
		}
		p.add(name+" "+effect, openbao.Write(p.bao.HostPath(name)+"/"+act, nil))
		found = append(found, name)
	}
	if len(found) == 0 {
		p.bao.Fail(noHost(names...))
	}
	return found
}

// setDisabled disables or enables the identities of a host. A shared one is not changed.
func (p *Plan) setDisabled(name string, disabled bool, effect string) {
	try, words := p.bao.Try(), "tokens of "+name+" are "+effect
	for _, e := range try.Entities(try.Host(name)) {
		switch {
		case e.Disabled == disabled:
		case len(e.Others) > 0:
			p.note("%s shares its identity with %s: its tokens remain valid until they expire (omen audit)", name, e.Others[0].Name)
		default:
			p.add(words, openbao.Write(e.Path(), openbao.Fields{"disabled": disabled}))
		}
	}
	if err := try.Err(); err != nil {
		p.impossible(words, err)
	}
}

// Remove takes hosts out of OpenBao. Some may be gone already, as after an interruption.
func Remove(bao *openbao.Client, names ...string) *Plan {
	p := &Plan{bao: bao, lock: bao.Lock(), again: func(bao *openbao.Client) *Plan { return Remove(bao, names...) }}
	hosts := openbao.Each(names, bao.Host)
	roles, bans := bao.RolesOf(hosts), sync.OnceValue(bao.Bans)
	for _, h := range hosts {
		before := len(p.Steps)
		if p.remove(h, roles[h.Name], bans); len(p.Steps) == before {
			p.note("%v", noHost(h.Name))
		}
	}
	if len(p.Steps) == 0 {
		bao.Fail(noHost(names...))
	}
	return p
}

// remove deletes the permissions of a host, then its record, then its identity.
func (p *Plan) remove(h openbao.Host, roles []*grant.Role, bans func() []*openbao.Ban) {
	for _, r := range roles {
		p.add(h.Name+" gets no more certificates for "+r.Program(), openbao.Delete(r.Path()))
	}
	if policy := openbao.PolicyPath(attest.HostPolicy(h.Name)); p.bao.Read(policy) != nil {
		p.add("its policy is deleted", openbao.Delete(policy))
		p.noteSecrets(h.Name)
	}
	if h.State != "" {
		p.add(h.Name+" is removed, and its TPM is banned", openbao.Delete(p.bao.HostPath(h.Name)))
	} else { // an interrupted removal has left its TPMs as bans
		for _, b := range bans() {
			if b.Host == h.Name && b.Reason == "deleted" {
				h.TPMIDs = append(h.TPMIDs, attest.TPMID(b.Name))
			}
		}
	}
	p.removeIdentity(h)
}

// removeIdentity deletes what a host's logins have left. By then the host cannot create it again.
func (p *Plan) removeIdentity(h openbao.Host) {
	for _, e := range p.bao.Entities(h) {
		if len(e.Others) == 0 {
			p.add("its identity and its tokens are deleted", openbao.Delete(e.Path()))
			continue
		}
		for _, alias := range e.Own {
			p.add("its alias is removed from a shared identity", openbao.Delete(alias.Path()))
		}
	}
}
