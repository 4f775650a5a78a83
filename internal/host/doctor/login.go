// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"errors"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/bao"
)

func loginChecks() []Check {
	first := []string{"tpm-ek-certificate", "openbao-seal"}
	return []Check{
		{
			Name: "auth-mount", Area: AreaLogin, needs: first, run: checkMount,
			Asks:   "the auth method answers at `auth_path`, in this namespace",
			Remedy: "correct addresses, auth_path or namespace in [openbao]",
		},
		{
			Name: "plugin-version", Area: AreaLogin, needs: []string{"auth-mount"}, run: checkPlugin,
			Asks:   "the auth method understands this agent's version of the protocol",
			Remedy: "install the same version of agent and plugin: bao auth list -detailed shows the plugin's",
		},
		{
			Name: "auth-role", Area: AreaLogin, needs: []string{"auth-mount"}, run: checkRole,
			Asks:   "the role in `[openbao]` exists, and this host may use it",
			Remedy: "correct role in [openbao], or have an operator add it to the roles of this host",
		},
		{
			Name: "host-known", Area: AreaLogin, needs: []string{"auth-mount"}, run: checkHost,
			Asks:   "OpenBao knows this host, and it is neither waiting, disabled nor quarantined",
			Remedy: "have an operator approve or enable this host",
		},
		{
			Name: "login", Area: AreaLogin, needs: first, run: checkLogin,
			Asks:   "a whole login succeeds; nothing is signed, and the token is discarded",
			Remedy: "if OpenBao has refused the login, its log says why",
		},
		{
			Name: "host-rights", Area: AreaLogin, needs: []string{"login"}, run: checkRights,
			Asks: "the token has only the policies of its role and of this host's name, and none from an identity entity or group",
			Remedy: "remove policies and groups from the entity that bao write identity/lookup/entity alias_name=<TPM ID> alias_mount_accessor=<accessor of the auth method> shows;" +
				" if two hosts share it, somebody merged them",
		},
	}
}

// login is a dry run.
type login struct {
	session *bao.Session
	id      attest.TPMID
	err     error
}

// login logs in, once.
func (p *exam) login(ctx context.Context) login {
	return p.trial.get(func() (l login) {
		l.session, l.id, l.err = p.agent.TryLogin(ctx)
		return l
	})
}

// incomplete reports that [openbao] does not say where to log in.
func (p *exam) incomplete() bool { return p.agent.OpenBao() == nil || p.config.OpenBao.Role == "" }

// refusal is the rule by which a login was refused; "" where it was not.
func (l login) refusal() attest.Rule {
	var e *bao.Error
	if errors.As(l.err, &e) && e.Kind == bao.KindRefused {
		return e.Rule
	}
	return ""
}

// checkMount takes any answer of the auth method, even a refusal, as proof that it is mounted.
func checkMount(ctx context.Context, p *exam) []Result {
	if p.incomplete() {
		return notApplicable("[openbao] is incomplete")
	}
	path := p.config.OpenBao.AuthPath
	l := p.login(ctx)
	switch {
	case l.err == nil || l.refusal() != "":
		return ok(path, "answers")
	case errors.As(l.err, new(*bao.Error)):
		return p.failed(path, l.err)
	}
	return notApplicable("OpenBao did not answer: see login")
}

func checkPlugin(ctx context.Context, p *exam) []Result {
	switch rule := p.login(ctx).refusal(); rule {
	case attest.RuleSyntax, attest.RuleSize:
		return problem("", "", "the auth method does not accept this agent's messages (%s)", rule)
	}
	return ok("", "protocol version %d", attest.Version)
}

func checkRole(ctx context.Context, p *exam) []Result {
	role := p.config.OpenBao.Role
	if l := p.login(ctx); l.refusal() == attest.RuleRole {
		return problem(role, p.Hint(l.err), "refused: role")
	}
	return ok(role, "accepted")
}

// unknown are the rules by which a host is refused for what its record says.
var unknown = map[attest.Rule]string{
	attest.RuleHostUnknown:  "OpenBao knows no host with this TPM",
	attest.RulePending:      "this host waits for an operator's approval",
	attest.RuleHostDisabled: "this host is disabled or quarantined, or its TPM was retired",
	attest.RuleTPMTaken:     "this TPM belongs to another host",
	attest.RuleNameTaken:    "another host has this name",
	attest.RuleTicket:       "this role admits new hosts only with a ticket",
}

func checkHost(ctx context.Context, p *exam) []Result {
	l := p.login(ctx)
	if what, is := unknown[l.refusal()]; is {
		return problem(string(l.id), p.Hint(l.err), "%s (%s)", what, l.refusal())
	}
	switch {
	case l.err != nil:
		return notApplicable("the login failed before that")
	case l.session.Metadata["boot"] == "":
		return ok(l.session.Host, "TPM ID %s", l.id)
	}
	return ok(l.session.Host, "TPM ID %s, boot %s", l.id, l.session.Metadata["boot"])
}

// reported reports that an earlier check covers a rule.
func reported(rule attest.Rule) bool {
	_, ofHost := unknown[rule]
	return ofHost || rule == attest.RuleRole || rule == attest.RuleSyntax || rule == attest.RuleSize
}

// checkLogin is the verdict where none of the checks before has it.
func checkLogin(ctx context.Context, p *exam) []Result {
	if p.incomplete() {
		return notApplicable("[openbao] is incomplete")
	}
	l := p.login(ctx)
	switch {
	case l.err == nil:
		return ok(l.session.Host, "login accepted; its token, good for %s, was discarded", l.session.TTL)
	case reported(l.refusal()):
		return notApplicable("refused: %s, see above", l.refusal())
	case l.refusal() == "" && errors.As(l.err, new(*bao.Error)):
		return notApplicable("no verdict: see auth-mount")
	case l.refusal() == attest.RuleEKCertificate:
		return problem(string(l.id), p.Hint(l.err), "%v%s", l.err, agent.IssuerNote(ctx, &p.config.TPM))
	}
	return problem(string(l.id), p.Hint(l.err), "%v", l.err)
}

func checkRights(ctx context.Context, p *exam) []Result {
	if more := p.login(ctx).session.Entity; len(more) > 0 {
		return warning("", "", "%s", agent.EntityReason(more))
	}
	return ok("", "only its own policies")
}
