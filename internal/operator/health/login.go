// SPDX-License-Identifier: Apache-2.0

package health

import (
	"slices"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

// minTokenSeconds is the shortest token lifetime that leaves a slow host enough time for its
// requests.
const minTokenSeconds = 30

// checkLogins checks the configuration of the auth method, and the login roles that the join
// documents name.
func (c *checker) checkLogins() {
	config := c.Config.Value
	if len(c.documents) == 0 || !c.isReadable(StepLogin, c.hosts, "the auth method's configuration", c.Config.Err) {
		return
	}
	for _, d := range c.documents {
		before := len(c.findings)
		c.checkAudiences(d, config)
		role, ok := c.checkLoginRole(d)
		if !ok || len(c.findings) > before {
			continue
		}
		c.checkLoginAfterChange(d, c.AuthPath+"/config", config.Changed.Time)
		c.checkLoginAfterChange(d, c.AuthPath+"/role/"+d.Role, role.Changed.Time)
	}
}

func (c *checker) checkAudiences(d *document, config openbao.Config) {
	for _, address := range d.Addresses {
		audience, _ := attest.Audience(address, d.Namespace, d.AuthPath) // the address was validated when the document was parsed
		if !slices.Contains(config.Audiences, audience) {
			c.addGlobalFinding(Problem, StepLogin, d.hosts, "Hosts cannot log in at %s, because the audiences in %s/config do not list it.", address, c.AuthPath).
				withCommand(runline.InitAndApply())
		}
	}
}

// checkLoginRole checks and returns the login role of a join document. ok is false if the role does
// not exist or cannot be read.
func (c *checker) checkLoginRole(d *document) (role openbao.LoginRole, ok bool) {
	path := c.AuthPath + "/role/" + d.Role
	role = c.LoginRoles[d.Role].Value
	if !c.isReadable(StepLogin, d.hosts, "the login role", c.LoginRoles[d.Role].Err) {
		return role, false
	}
	if role.EnrolmentMethod == "" {
		c.addGlobalFinding(Problem, StepLogin, d.hosts, "The login role %s does not exist.", path).
			withHint("If you have virtual machines, add --virtual-roots.").withCommand(runline.Init())
		return role, false
	}
	if !role.HostPolicy {
		c.addGlobalFinding(Problem, StepLogin, d.hosts, "The login role %s does not give hosts their own policies.", path).
			withHint("To repair the role: " + termsafe.Command("bao", "write", path, "host_policy=true")).withCommand(runline.Read(path))
	}
	limits := []int64{role.TokenTTL, role.TokenMaxTTL, role.TokenExplicitMaxTTL}
	if slices.ContainsFunc(limits, func(seconds int64) bool { return seconds > 0 && seconds < minTokenSeconds }) {
		c.addGlobalFinding(Warning, StepLogin, d.hosts, "Tokens of the login role %s can expire before a renewal has finished.", path).
			withHint("To repair the role: " + termsafe.Command("bao", "write", path, "token_ttl=2m", "token_max_ttl=0", "token_explicit_max_ttl=0")).withCommand(runline.Read(path))
	}
	return role, true
}

// checkLoginAfterChange finds the hosts that have not logged in since a login setting changed. Only a new
// login can confirm that the settings still admit a host. The outcome depends on the host's
// address, EK certificate and boot state, and OpenBao does not store all of these. The timestamps
// that it compares have a resolution of one second.
func (c *checker) checkLoginAfterChange(d *document, path string, changed time.Time) {
	for _, h := range d.hosts {
		if h.CanRenew() && !changed.IsZero() && !h.LastSeen.After(changed) {
			c.add(NotChecked, StepLogin, h.Name, "No login since %s was changed.", path).
				withHint("Wait for the next check-in, or log in now. If the login is refused, undo the change.").withHostCommand(runline.AgentReport())
		}
	}
}

// checkIdentities finds active hosts whose identity is disabled. OpenBao rejects their logins after
// the plugin has accepted them, so their records look healthy.
func (c *checker) checkIdentities() {
	hosts := lists.Filter(c.hosts, (*host).CanRenew)
	c.isReadable(StepLogin, hosts, "the identities of hosts", c.DisabledIdentities.Err)
	for _, h := range hosts {
		if c.DisabledIdentities.Value[h.Name] {
			c.add(Problem, StepLogin, h.Name, "The host's identity in OpenBao is disabled, so its logins are refused.").
				withHint(h.enableHint()).withCommand(runline.ShowHost(h.Name))
		}
	}
}
