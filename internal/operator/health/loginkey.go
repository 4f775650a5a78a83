// SPDX-License-Identifier: Apache-2.0

package health

import (
	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/shared/alarm"
)

// checkPluginAge finds a plugin that records no login keys. A restore brings back the plugin of the snapshot.
func (c *checker) checkPluginAge() {
	if c.Fleet.Err == nil && !c.current.RecordsLoginKeys {
		c.addGlobalFinding(Problem, StepLogin, c.hosts, "The plugin is older than omen, as after a restore of an older snapshot. It records no login keys, and refuses the logins of a current omen-agent.").
			withHint("Every node needs the plugin's current package.").withCommand(runline.Init())
	}
}

// checkLoginKey finds a host that lacks the login key which the fleet file asks for, and logins that have lacked the key.
func (c *checker) checkLoginKey(h *host) {
	entry := c.File.Find(h.Name)
	isListed := entry != nil
	if !isListed {
		entry = new(fleet.Host)
	}
	required := h.LoginKey.RequiredKey()
	switch {
	case entry.LoginKey == fleet.On && required == "":
		c.addKeylessProblem(h, "OpenBao does not require the login key that "+c.File.File+" asks for").withCommand(runline.Apply())
	case entry.LoginKey == fleet.On && h.LoginKey.OperatorKey() == "":
		c.add(Problem, StepLogin, h.Name, "No operator has recorded the login key, although %s asks for that.", c.File.File).withCommand(runline.Apply())
	case entry.LoginKey == fleet.Off && required == "":
	case entry.LoginKey == fleet.Off, entry.LoginKeyValue != "" && entry.LoginKeyValue != required:
		c.add(Warning, StepLogin, h.Name, "OpenBao requires a login key that %s does not list.", c.File.File).withCommand(runline.Apply())
	case !c.current.RecordsLoginKeys: // checkPluginAge adds one finding for all hosts
	case h.LoginKey.IsOff() && isListed:
		c.addKeylessProblem(h, "The login key is off, although "+c.File.File+" does not say login_key = false").withCommand(runline.Apply())
	case h.LoginKey == nil && h.HasLoggedIn():
		c.explainMissingLoginKey(h)
	}
	switch {
	case !h.LoginKey.HasRefusal():
	case h.LoginKey.RefusedAt.IsZero():
		c.add(Problem, StepLogin, h.Name, "The host was refused for its login key, and has not logged in with the key that an operator has recorded since.").
			withHint("A join that is still waiting finishes within about a minute. " +
				"If the host was reinstalled and no join is waiting, run its join command again. Otherwise, make the host log in now.").withHostCommand(runline.AgentReport())
	default:
		c.explainLoginKeyRefusal(h, entry)
	}
}

// checkSharedLoginKeys finds the hosts that have the login key of another host.
func (c *checker) checkSharedLoginKeys() {
	records := map[string]openbao.Host{}
	for _, h := range c.hosts {
		records[h.Name] = h.Host.Host
	}
	owners := condition.LoginKeyOwners(records)
	for _, h := range c.hosts {
		if h.IsBlocked() || h.LoginKey.RequiredKey() == "" {
			continue
		}
		if owner := owners[h.LoginKey.RequiredKey()][0]; owner != h.Name {
			c.explainSharedLoginKey(h, owner)
		}
	}
}

func (c *checker) explainSharedLoginKey(h *host, owner string) {
	f := c.add(Warning, StepLogin, h.Name, "The host has the same login key as %s, as a cloned disk does. Whoever can read that key on one host has it for the other.", owner)
	entry := c.File.Find(h.Name)
	isReplaceable := entry != nil && entry.SSHSetting != fleet.Off && entry.LoginKey == fleet.Unset
	// A refusal has its own finding, which knows whether it is safe to name the host.
	if isReplaceable && !h.LoginKey.HasRefusal() {
		f.withHint("Give the host its own key over SSH. Without SSH, " + cloneSection).withCommand(runline.Apply(h.Name))
		return
	}
	f.withHint("The host needs its own key: " + cloneSection)
}

const (
	cloneSection  = `see "Golden images and clones" in /usr/share/doc/omen/docs/tpms.md.`
	repairSection = `see "Repair a lost login key" in /usr/share/doc/omen/docs/hosts.md.`
)

func (c *checker) addKeylessProblem(h *host, cause string) *Finding {
	f := c.add(Problem, StepLogin, h.Name, "%s, so any process that can use the TPM can log in as the host.", cause)
	f.alarm = alarm.KindLoginKey
	return f
}

// explainMissingLoginKey covers a host whose logins have offered no key.
func (c *checker) explainMissingLoginKey(h *host) {
	if h.Report == nil || !h.Report.CreatesLoginKey {
		c.add(NotChecked, StepLogin, h.Name, "Any process that can use the TPM can log in as the host, until an upgrade of omen-agent gives it a login key.").isNote = true
		return
	}
	c.addKeylessProblem(h, "The host has no login key").
		withHint("The host's next login records a key, or logs why omen-agent cannot store one.").withHostCommand(runline.AgentReport())
}

// explainLoginKeyRefusal suggests the repair only where it is safe. Applying to a named host trusts whatever
// key the machine has.
func (c *checker) explainLoginKeyRefusal(h *host, entry *fleet.Host) {
	f := c.add(Problem, StepLogin, h.Name, "The host's TPM was used without its login key %s ago. Either omen-agent lacked the key, as after a reinstallation or a downgrade, "+
		"or an intruder in the group tss tried to log in.", c.formatAge(h.LoginKey.RefusedAt))
	if h.LoginKey.FromLogin {
		f.Message += " An intruder may also have logged in first, and hold the recorded key."
	}
	if h.LoginKey.IsContested() {
		f.Message += " The recorded key was used after a refusal. If root does not have it, change the host's secrets and revoke its certificates."
	}
	switch {
	case h.LoginKey.UsedSince && !h.LoginKey.FromLogin:
		f.Level = Warning
		f.withHint("The host has logged in with its key since, so the key needs no repair. Find out which process used the TPM. This warning ends after a day.")
	case c.Keylime == nil:
		f.withHint("This token cannot see whether Keylime has found a violation. Check that before you record a new key.")
	case c.Keylime.Record(h.Name).ProvenViolation() != nil:
		f.withHint("Keylime has found a violation on this host. Investigate the host before you record a new key.")
	case entry.SSHSetting == fleet.Off, entry.LoginKeyValue != "":
		f.withHint("To make OpenBao require the key that root on the host has now, " + repairSection).withHostCommand(runline.AgentLoginKey())
	default:
		f.withHint("Make OpenBao require the key that root on the host has now. Without SSH, " + repairSection).withCommand(runline.Apply(h.Name))
	}
}
