// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"errors"
	"fmt"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/bao"
)

func loginChecks() []Check {
	loginDeps := []string{"tpm-ek-certificate", "openbao-seal"}
	return []Check{
		{
			Name: "auth-mount", Area: AreaLogin, dependsOn: loginDeps, run: checkAuthMount,
			Description: "The auth method responds at `auth_path` in the configured namespace.",
			Hint:        "correct addresses, auth_path or namespace in [openbao]",
		},
		{
			Name: "plugin-version", Area: AreaLogin, dependsOn: []string{"auth-mount"}, run: checkPluginVersion,
			Description: "The plugin supports the protocol version that omen-agent uses.",
			Hint:        `install the same version of omen-agent and the plugin. To see the plugin's version, run "bao auth list -detailed"`,
		},
		{
			Name: "auth-role", Area: AreaLogin, dependsOn: []string{"auth-mount"}, run: checkAuthRole,
			Description: "The role in `[openbao]` exists, and this host is allowed to use it.",
			Hint:        "correct role in [openbao], or add the role to this host's roles in OpenBao",
		},
		{
			Name: "host-known", Area: AreaLogin, dependsOn: []string{"auth-mount"}, run: checkHostEnrolled,
			Description: "This host is enrolled in OpenBao, and is not pending, disabled, quarantined or restricted.",
			Hint:        "approve or enable this host in OpenBao",
		},
		{
			Name: "login", Area: AreaLogin, dependsOn: loginDeps, run: checkLogin,
			Description: "A complete login succeeds. No certificate is issued, and the token is discarded.",
			Hint:        "if OpenBao refused the login, see OpenBao's log for the reason",
		},
		{
			Name: "host-rights", Area: AreaLogin, dependsOn: []string{"login"}, run: checkTokenPolicies,
			Description: "The host's token has only the policies of its role and its own host policy, and none from an identity entity or group.",
			Hint: `remove the policies and groups from this host's entity. If two hosts share the entity, their entities were merged.` +
				" To find the entity, run: bao write identity/lookup/entity alias_name=<TPM ID> alias_mount_accessor=<accessor of the auth method>",
		},
	}
}

// loginResult is the result of the trial login that the login and PKI checks share.
type loginResult struct {
	session *bao.Session
	tpmID   attest.TPMID
	err     error

	restriction error // set if the login has succeeded with a restricted token
}

// tryLogin logs in to OpenBao on the first call, and returns the cached result afterwards.
func (env *checkEnv) tryLogin(ctx context.Context) loginResult {
	return env.cachedLogin.get(func() (l loginResult) {
		l.session, l.tpmID, l.err = env.agent.TryLogin(ctx)
		if l.err == nil {
			l.restriction = agent.CheckRestriction(l.session)
		}
		return l
	})
}

// isLoginConfigIncomplete reports whether the [openbao] table lacks a usable server or a role.
func (env *checkEnv) isLoginConfigIncomplete() bool {
	return env.agent.OpenBao() == nil || env.config.OpenBao.Role == ""
}

// rejectedBy returns the auth method's rule that rejected the login, or "" if the login was not
// rejected.
func (l loginResult) rejectedBy() attest.Rule {
	var e *bao.Error
	if errors.As(l.err, &e) && e.Kind == bao.KindRefused {
		return e.Rule
	}
	return ""
}

// checkAuthMount verifies that the auth method is mounted. Any response from the auth method counts
// as success, even a rejected login.
func checkAuthMount(ctx context.Context, env *checkEnv) []Result {
	if env.isLoginConfigIncomplete() {
		return notApplicable("[openbao] is incomplete")
	}
	path := env.config.OpenBao.AuthPath
	l := env.tryLogin(ctx)
	switch {
	case l.err == nil || l.rejectedBy() != "":
		return okResult(path, "responds")
	case errors.As(l.err, new(*bao.Error)):
		return env.errorResultFor(path, l.err)
	}
	return notApplicable("OpenBao did not respond (see login)")
}

func checkPluginVersion(ctx context.Context, env *checkEnv) []Result {
	rule := env.tryLogin(ctx).rejectedBy()
	switch rule {
	case attest.RuleSyntax, attest.RuleSize:
		return problemResult("", agent.OlderPluginHint, "the auth method does not accept the messages of this omen-agent (%s)", rule)
	}
	return okResult("", "protocol version %d", attest.Version)
}

func checkAuthRole(ctx context.Context, env *checkEnv) []Result {
	role := env.config.OpenBao.Role
	if l := env.tryLogin(ctx); l.rejectedBy() == attest.RuleRole {
		return problemResult(role, env.Hint(l.err), "the role does not exist, or this host may not use it (refused: role)")
	}
	return okResult(role, "accepted")
}

// hostRejectionMessages explains the rules that reject a login because of the host's record in
// OpenBao.
var hostRejectionMessages = map[attest.Rule]string{
	attest.RuleHostUnknown:  "no host is enrolled with this TPM",
	attest.RulePending:      "this host is waiting for an operator's approval",
	attest.RuleHostDisabled: "this host is disabled or quarantined, or its TPM was retired",
	attest.RuleTPMTaken:     "this TPM belongs to another host",
	attest.RuleNameTaken:    "another host has this name",
	attest.RuleTicket:       "this role admits new hosts only with a ticket",
}

func checkHostEnrolled(ctx context.Context, env *checkEnv) []Result {
	l := env.tryLogin(ctx)
	if message, ok := hostRejectionMessages[l.rejectedBy()]; ok {
		return problemResult(string(l.tpmID), env.Hint(l.err), "%s (%s)", message, l.rejectedBy())
	}
	switch {
	case l.restriction != nil:
		return []Result{{Subject: l.session.Host, Status: Problem, Message: l.restriction.Error(), Hint: agent.RestrictionHint, isRestriction: true}}
	case l.err != nil:
		return notApplicable("the login failed at an earlier step")
	case l.session.Metadata["boot"] == "":
		return okResult(l.session.Host, "TPM ID %s", l.tpmID)
	}
	return okResult(l.session.Host, "TPM ID %s, boot %s", l.tpmID, l.session.Metadata["boot"])
}

// isCoveredByEarlierCheck reports whether an earlier check already reports logins that the given
// rule rejects.
func isCoveredByEarlierCheck(rule attest.Rule) bool {
	_, isHostRule := hostRejectionMessages[rule]
	return isHostRule || rule == attest.RuleRole || rule == attest.RuleSyntax || rule == attest.RuleSize
}

// checkLogin reports the result of the trial login, unless a more specific check has already
// reported the failure.
func checkLogin(ctx context.Context, env *checkEnv) []Result {
	if env.isLoginConfigIncomplete() {
		return notApplicable("[openbao] is incomplete")
	}
	l := env.tryLogin(ctx)
	switch {
	case l.restriction != nil:
		return notApplicable("restricted (see host-known)")
	case l.err == nil:
		return okResult(l.session.Host, "the login succeeded, and its token (valid for %s) was discarded", l.session.TTL)
	case isCoveredByEarlierCheck(l.rejectedBy()):
		return notApplicable("refused: %s (see above)", l.rejectedBy())
	case l.rejectedBy() == "" && errors.As(l.err, new(*bao.Error)):
		return notApplicable("the auth method did not respond (see auth-mount)")
	case l.rejectedBy() == attest.RuleEKCertificate:
		err := fmt.Errorf("%w%s", l.err, agent.EKIssuerNote(ctx, &env.config.TPM))
		return problemResult(string(l.tpmID), env.Hint(err), "%v", err)
	}
	return problemResult(string(l.tpmID), env.Hint(l.err), "%v", l.err)
}

func checkTokenPolicies(ctx context.Context, env *checkEnv) []Result {
	if extraPolicies := env.tryLogin(ctx).session.EntityPolicies; len(extraPolicies) > 0 {
		return warningResult("", "", "%s", agent.EntityAlarmMessage(extraPolicies))
	}
	return okResult("", "the token has no extra policies")
}
