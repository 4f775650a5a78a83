// SPDX-License-Identifier: Apache-2.0

package health

import (
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/shared/alarm"
)

// checkLoginKey finds a login key that OpenBao does not enforce, and logins that have lacked the key.
func (c *checker) checkLoginKey(h *host) {
	entry := c.File.Find(h.Name)
	if entry == nil {
		entry = new(fleet.Host)
	}
	const repair = "If the plugin was downgraded, upgrade it first."
	required := h.LoginKey.RequiredKey()
	_, hasAlarm := h.LastReport().Alarm(alarm.KindLoginKey)
	switch {
	case required == "" && entry.LoginKey == fleet.On:
		c.add(Problem, StepLogin, h.Name, "OpenBao does not require the login key that %s asks for, so any process that can use the TPM can log in as the host.", c.File.File).
			withHint(repair).withCommand(runline.Apply()).alarm = alarm.KindLoginKey
	case h.LoginKey == nil && hasAlarm:
		c.add(Problem, StepLogin, h.Name, "OpenBao no longer requires the host's login key, so any process that can use the TPM can log in as the host.").
			withHint(repair + " Set login_key to true or false in the fleet file.").withCommand(runline.Apply()).alarm = alarm.KindLoginKey
	case required == "":
	case entry.LoginKey == fleet.Off, entry.LoginKeyValue != "" && entry.LoginKeyValue != required:
		c.add(Warning, StepLogin, h.Name, "OpenBao requires a login key that %s does not list.", c.File.File).withCommand(runline.Apply())
	}
	if h.LoginKey != nil && !h.LoginKey.RefusedAt.IsZero() {
		c.explainLoginKeyRefusal(h, entry)
	}
}

// explainLoginKeyRefusal suggests the repair only where it is safe. Applying to a named host trusts whatever
// key the machine has, and also clears a violation.
func (c *checker) explainLoginKeyRefusal(h *host, entry *fleet.Host) {
	f := c.add(Problem, StepLogin, h.Name, "The host's TPM was used without its login key %s ago. Either omen-agent lacked the key, as after a reinstallation or a downgrade, "+
		"or an intruder in the group tss tried to log in.", c.formatAge(h.LoginKey.RefusedAt))
	switch {
	case h.LoginKey.UsedSince:
		f.Level = Warning
		f.withHint("The host has logged in with its key since, so the key needs no repair. Find out which process used the TPM. This warning ends after a day.")
	case c.Keylime == nil:
		f.withHint("This token cannot see whether Keylime has found a violation. Check that before you record a new key.")
	case c.Keylime.Record(h.Name).ProvenViolation() != nil:
		f.withHint("Keylime has found a violation on this host. Investigate the host before you record a new key.")
	case entry.SSHSetting == fleet.Off, entry.LoginKeyValue != "":
		f.withHint("If the host has lost its key, set login_key to the value that this command prints, and apply the fleet file.").withHostCommand(runline.AgentLoginKey())
	default:
		f.withHint("If the host has lost its key, record a new one.").withCommand(runline.Apply(h.Name))
	}
}
