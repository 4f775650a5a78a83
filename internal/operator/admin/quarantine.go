// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"slices"
	"strings"
	"sync"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/shared/quarantine"
)

// Quarantine plans to block the logins of hosts, and then to invalidate the tokens that they
// already hold. The second part requires a token that may disable identities.
func Quarantine(bao *openbao.Client, names ...string) *plan.Plan {
	p := &plan.Plan{Bao: bao, ContinueOnError: true}
	var found []string
	for _, name := range names {
		step := setState(p, name, "quarantine", "block logins by")
		if step != nil {
			found = append(found, name)
		}
	}
	if len(found) == 0 {
		bao.Fail(snapshot.HostNotFound(names...))
	}
	for _, name := range found {
		disableIdentities(p, name)
		noteSecrets(p, name)
	}
	return p
}

// noteSecrets adds a note that lists the secrets that a host may have copied. If the host's policy
// cannot be read, the note reports that instead, and the plan continues.
func noteSecrets(p *plan.Plan, host string) {
	child := p.Bao.Child()
	names := planner.SecretsInPolicy(child.Policy(attest.HostPolicy(host)), host)
	if err := child.Err(); err != nil {
		p.Notef("cannot tell which secrets %s may have copied, because its policy could not be read", host)
	} else if len(names) > 0 {
		p.Notef("%s may have a copy of these secrets, so change their values: %s", host, strings.Join(names, ", "))
	}
}

// setState adds and returns the step that changes the state of a host. It adds the step even if the
// host's record cannot be read. If the host does not exist, it adds a failing step and returns nil.
func setState(p *plan.Plan, name, action, effect string) *plan.Step {
	if err := snapshot.CheckPatternExpanded(p.Bao, name); err != nil {
		p.AddFailingStep(effect+" "+name, err)
		return nil
	}
	child := p.Bao.Child()
	if child.Host(name).State == "" && child.Err() == nil {
		p.AddFailingStep(effect+" "+name, snapshot.HostNotFound(name))
		return nil
	}
	return p.Add(effect+" "+name, openbao.Write(p.Bao.HostPath(name)+"/"+action, nil))
}

// Remove plans to delete hosts from OpenBao. It accepts hosts that are already partly removed, so
// that an interrupted removal can be resumed.
func Remove(bao *openbao.Client, names ...string) *plan.Plan {
	p := &plan.Plan{Bao: bao, Lock: bao.FleetLock(), Replan: func(bao *openbao.Client) *plan.Plan { return Remove(bao, names...) }}
	for _, name := range names {
		bao.Fail(snapshot.CheckPatternExpanded(bao, name))
	}
	if err := bao.CheckPKI(); err != nil {
		p.Notef("PKI roles may be left behind: %v", err)
	}
	hosts := openbao.ParallelMap(names, bao.Host)
	roles := bao.RolesOf(hosts)
	bans := sync.OnceValue(bao.Bans)
	var approved []string
	bao.IfAllowed(func(bao *openbao.Client) { approved = bao.ListKeys(bao.AuthPath + "/approval") })
	for _, h := range hosts {
		before := len(p.Steps)
		if slices.Contains(approved, h.Name) {
			p.Add("withdraw the unused approval of "+h.Name, openbao.Delete(bao.AuthPath+"/approval/"+h.Name))
		}
		removeHost(p, h, roles[h.Name], bans)
		if len(p.Steps) == before {
			p.Notef("%v", snapshot.HostNotFound(h.Name))
		}
	}
	if len(p.Steps) == 0 {
		bao.Fail(snapshot.HostNotFound(names...))
	}
	return p
}

// removeHost adds the steps that delete a host's PKI roles and policy, then its record, and then
// its identity.
func removeHost(p *plan.Plan, h openbao.Host, roles []*pkirole.Role, bans func() []*openbao.Ban) {
	for _, r := range roles {
		if !r.IsFromOmen() {
			p.Notef("%s stays, because omen did not create it", r.Path())
			continue
		}
		p.Add("stop issuing "+r.Program()+" certificates to "+h.Name+" from "+r.Mount, openbao.Delete(r.Path()))
	}
	if policy := openbao.PolicyPath(attest.HostPolicy(h.Name)); p.Bao.Read(policy) != nil {
		p.Add("delete the policy of "+h.Name, openbao.Delete(policy))
		noteSecrets(p, h.Name)
	}
	if h.State != "" {
		p.Add("remove "+h.Name+" and ban its TPM", openbao.Delete(p.Bao.HostPath(h.Name)))
		// An interrupted removal has already deleted the record. Recover the host's TPM IDs from its
		// bans.
	} else {
		removeUnusedLoginKey(p, h.Name)
		for _, b := range bans() {
			if b.Host == h.Name && b.Reason == "deleted" {
				h.TPMIDs = append(h.TPMIDs, attest.TPMID(b.Name))
			}
		}
	}
	removeIdentity(p, h)
}

// removeUnusedLoginKey adds the step that deletes the login key of a host that never enrolled.
func removeUnusedLoginKey(p *plan.Plan, name string) {
	if attest.CheckHostName(name) != nil {
		return
	}
	p.Bao.IfAllowed(func(bao *openbao.Client) {
		if status := bao.LoginKey(name); status != nil {
			p.Add("delete the login key of "+name, openbao.Delete(bao.HostPath(name)))
		}
	})
}

// removeIdentity adds the steps that delete the entities or aliases that the host's logins have
// created. They run after the record is deleted, so the host cannot create them again.
func removeIdentity(p *plan.Plan, h openbao.Host) {
	for _, e := range p.Bao.Entities(h) {
		if len(e.OtherAliases) == 0 {
			p.Add("delete the identity and tokens of "+h.Name, openbao.Delete(e.Path()))
			continue
		}
		for _, alias := range e.OwnAliases {
			p.Add("remove the alias of "+h.Name+" from a shared identity", openbao.Delete(alias.Path()))
		}
	}
}

// ResumeQuarantines returns the plan that ends a suspension of automatic quarantine.
func ResumeQuarantines(bao *openbao.Client) *plan.Plan {
	p := &plan.Plan{Bao: bao}
	p.Add("resume automatic quarantine, which then applies to any host that still violates its policy", openbao.Delete(quarantine.Path(bao.AuthPath)))
	return p
}
