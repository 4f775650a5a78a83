// SPDX-License-Identifier: Apache-2.0

package health

import (
	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/observed"
	"funlab.casa/omen/internal/util/lists"
)

// checkSecrets checks that every secret that a host fetches, or that the fleet file lists for it,
// has a value.
func (c *checker) checkSecrets() {
	for _, h := range c.hosts {
		c.checkOnlyCopies(h)
	}
	hosts := lists.Filter(c.hosts, func(h *host) bool { return h.CanRenew() && len(h.WantedSecrets(c.File)) > 0 })
	if len(hosts) == 0 || !c.checkKV(hosts) {
		return
	}
	if c.Secrets.Err != nil { // a name that one host reports must not keep the other hosts from being checked
		unread := lists.Filter(hosts, c.hasUnreadSecret)
		c.isReadable(StepCheckIn, unread, "which secrets have a value", c.Secrets.Err)
		hosts = lists.Subtract(hosts, unread...)
	}
	for _, h := range hosts {
		for _, name := range h.WantedSecrets(c.File) {
			c.checkSecret(h, name, c.Secrets.Value)
		}
	}
}

// checkOnlyCopies needs no KV mount, which the restore may have lost too.
func (c *checker) checkOnlyCopies(h *host) {
	if h.Report == nil || !h.CanRenew() {
		return
	}
	for _, secret := range h.Report.Secrets {
		if secret.OnlyCopyOf != "" {
			f := c.add(Problem, StepCheckIn, h.Name, "The host has the only copy of the secret %s, which a restore has lost.", secret.Name)
			f.withHint(capitalize(planner.OnlyCopyHint(h.Name, secret))).Condition = condition.ID{Code: condition.SecretOnlyOnHost, Name: secret.Name}
			h.explainedAlarms = append(h.explainedAlarms, alarm.KindSecret)
		}
	}
}

func (c *checker) hasUnreadSecret(h *host) bool {
	for _, name := range h.WantedSecrets(c.File) {
		_, hasReadOwn := c.Secrets.Value[fleet.HostSecretPath(h.Name, name)]
		_, hasReadShared := c.Secrets.Value[fleet.SharedSecretPath(name)]
		if !hasReadOwn || !hasReadShared {
			return true
		}
	}
	return false
}

// checkKV adds a finding and returns false if kv/ is missing or is not a KV version 2 mount.
func (c *checker) checkKV(hosts []*host) bool {
	switch c.KV {
	case openbao.KVMissing:
		c.addGlobalFinding(Problem, StepCheckIn, hosts, "There is no KV mount at kv/.").
			withHint(capitalize(planner.KVMissingHint) + ".").withCommand(runline.ShowMounts())
		return false
	case openbao.KVVersion1:
		c.addGlobalFinding(Problem, StepCheckIn, hosts, "The KV mount at kv/ has version 1, but hosts need version 2.").withHint(capitalize(planner.KVUpgradeHint) + ".")
		return false
	default:
		return true
	}
}

func (c *checker) checkSecret(h *host, name string, states map[string]openbao.SecretState) {
	own := fleet.HostSecretPath(h.Name, name)
	shared := fleet.SharedSecretPath(name)
	reported := planner.ReportedSecret(h.LastReport(), name)
	deleted, restoreHint := planner.DeletedSecret(states, h.Name, name)
	code := condition.OfSecret(reported, !states[own].HasValue && !states[shared].HasValue)
	if code != "" {
		h.explainedAlarms = append(h.explainedAlarms, alarm.KindSecret)
	}
	if code == condition.SecretOnlyOnHost { // see checkOnlyCopies
		return
	}
	var f *Finding
	switch {
	case code == condition.SecretWithoutValue && deleted != "":
		f = c.add(Problem, StepCheckIn, h.Name, "The secret %s has no value, because the latest version of %s was deleted.", name, deleted).
			withHint(capitalize(restoreHint) + ".")
	case code == condition.SecretWithoutValue:
		f = c.add(Problem, StepCheckIn, h.Name, "The secret %s has no value in kv/%s or kv/%s.", name, own, shared).
			withHint(`See "Store the secret" in /usr/share/doc/omen/docs/secrets.md. If the host does not need it, remove it from fleet.toml, and run "omen apply --prune".`).withCommand(runline.ShowHost(h.Name))
	case code != "" && h.IsRestricted(): // checkRestriction reports the cause
	case code == condition.SecretUnusable:
		f = c.add(Problem, StepCheckIn, h.Name, "The host cannot use the secret %s.", name).withHint("Fetch it now. If that fails, the command prints the cause.").withHostCommand(runline.AgentSecrets())
	case code == condition.SecretNotFetched:
		f = c.add(Warning, StepCheckIn, h.Name, "The host has not fetched the secret %s.", name).withHostCommand(runline.AgentSecrets())
	case code == condition.SecretServiceFault:
		f = c.add(Problem, StepCheckIn, h.Name, "The secret %s is %s.", name, observed.State(reported.Observed).Label()).withHint(statusHint).withHostCommand(runline.AgentStatus())
	case reported.State == "" && h.joinDoc != nil:
		f = c.add(Warning, StepCheckIn, h.Name, "The host does not fetch the secret %s, which %s lists.", name, c.File.File).withCommand(runline.Apply())
	}
	if f != nil {
		f.Condition = condition.ID{Code: code, Name: name}
	}
}
