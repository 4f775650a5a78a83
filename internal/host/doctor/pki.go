// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/issuer"
)

func pkiChecks() []Check {
	return []Check{
		{
			Name: "pki-role", Area: AreaIssuing, dependsOn: []string{"login"}, run: checkPKIRole,
			Description: "for each certificate the PKI role exists, the host's policy allows it, and the CA answers. Where agent.toml leaves names out, the host can read the role, which lists them",
			Hint:        "check the PKI role and its mount in OpenBao",
		},
		{
			Name: "pki-names", Area: AreaIssuing, dependsOn: []string{"pki-role"}, run: checkPKINames,
			Description: "the PKI role refuses names and addresses that are not this host's (any name, names beside and below its own, a foreign address, a foreign SPIFFE ID), and not the certificate's own name",
			Hint:        "an operator writes the role again, with each name spelled out: omen apply",
		},
		{
			Name: "pki-other-host", Area: AreaIssuing, dependsOn: []string{"login"}, run: checkOtherHostRolesDenied,
			Description: "the host's policy keeps it from the PKI roles of other hosts",
			Hint:        "an operator removes sign paths with a pattern from the policy omen-host-<host>, and wider policies from the auth role; then omen apply",
		},
		{
			Name: "pki-client-auth", Area: AreaIssuing, dependsOn: []string{"login"}, run: checkPKIClientAuth,
			Description: "this host cannot get a client certificate of the CA by which Keylime recognises administrators, unless one is configured",
			Hint:        "delete the role <host>.client of that mount; then give Keylime's client certificates a CA of their own: omen init --keylime",
		},
		{
			Name: "pki-anchor", Area: AreaIssuing, run: checkAnchorFiles,
			Description: "the roots that chains must reach are valid, and will be for weeks",
			Hint:        "replace the CA in time: add its new root to the anchor file of every host, then switch the CA, then run omen-agent renew on every host",
		},
		{
			Name: "pki-ca", Area: AreaIssuing, dependsOn: []string{"openbao-tls"}, run: checkCAs,
			Description: "the CAs that issue to this host stay valid for weeks longer than a certificate",
			Hint: "add the new CA's root to the anchor file of every host, then replace the CA. Until then OpenBao refuses certificates that would outlive it," +
				" or shortens them (leaf_not_after_behavior=truncate)",
		},
		{
			Name: "pki-crl", Area: AreaIssuing, dependsOn: []string{"openbao-tls"}, run: checkCRLs,
			Description: "the revocation list of each PKI mount has not expired: clients that check an expired one refuse every certificate",
			Hint:        "correct path in [pki] or [[certificate]]",
		},
	}
}

// signOutcome classifies OpenBao's response to a sign request with an invalid CSR.
type signOutcome int

const (
	signNoResponse  signOutcome = iota
	signServerError             // for example, the role's issuer is missing
	signDenied                  // the host's policy denies the request
	signNoMount
	signUnknownRole
	signAllowed  // signing is allowed; only the invalid CSR was rejected
	signRejected // the request was rejected for any other reason
)

// trySign tests whether the host may use a PKI role. It sends an invalid CSR so that nothing can be
// issued, and therefore always returns an error.
func (env *checkEnv) trySign(ctx context.Context, path, role string) (signOutcome, error) {
	_, err := env.agent.OpenBao().WithoutRetries().Sign(ctx, env.tryLogin(ctx).session, path, role, []byte("omen-agent doctor"), issuer.MinTTL)
	if err == nil {
		return signNoResponse, errors.New("the CA signed what is no request")
	}
	e, ok := errors.AsType[*bao.Error](err)
	switch {
	case !ok:
		return signNoResponse, err
	case e.Kind == bao.KindDenied:
		return signDenied, err
	case e.Kind == bao.KindServerError:
		return signServerError, err
	case e.Kind != bao.KindRejected:
		return signNoResponse, err
	case strings.Contains(e.Message, "unknown role"):
		return signUnknownRole, err
	case strings.Contains(e.Message, "no handler for route"):
		return signNoMount, err
	case strings.Contains(e.Message, "csr"):
		return signAllowed, err
	}
	return signRejected, err
}

// issuingRole is a PKI role that issues certificates to this host.
type issuingRole struct {
	mount, name string
	cert        *config.Certificate // first certificate that uses the role, with its names resolved
	namesErr    error               // error from resolving the certificate's names from the role
	definition  *pkirole.Role
	readErr     error // error from reading the definition
}

func (r issuingRole) String() string { return r.mount + "/sign/" + r.name }

// rolePath returns the OpenBao path of the role's definition.
func (r issuingRole) rolePath() string { return r.mount + "/roles/" + r.name }

func (r issuingRole) inspectHint() string {
	return "correct what the message names, in the role or in its mount: " + termsafe.Command("bao", "read", r.rolePath()) + " shows the role"
}

// issuingRoles returns the distinct PKI roles that the configured certificates use.
func (env *checkEnv) issuingRoles(ctx context.Context) []issuingRole {
	var roles []issuingRole
	for _, c := range env.config.Certificates {
		if c.Usage() == config.UsageRoot {
			continue
		}
		session := env.tryLogin(ctx).session
		role := issuingRole{mount: c.Path, name: c.PKIRole(session.Host)}
		if !slices.ContainsFunc(roles, func(existing issuingRole) bool { return existing.String() == role.String() }) {
			role.cert, role.namesErr = env.agent.ResolveNames(ctx, session, &c)
			role.definition, role.readErr = env.agent.OpenBao().ReadPKIRole(ctx, session, role.mount, role.name)
			roles = append(roles, role)
		}
	}
	return roles
}

const msgNoIssuedCertificate = "agent.toml has no certificate that OpenBao issues"

func checkPKIRole(ctx context.Context, env *checkEnv) []Result {
	return checkEach(env.issuingRoles(ctx), msgNoIssuedCertificate, func(r issuingRole) []Result {
		if r.namesErr != nil {
			return env.errorResultFor(r.rolePath(), r.namesErr)
		}
		outcome, err := env.trySign(ctx, r.mount, r.name)
		e, _ := errors.AsType[*bao.Error](err)
		switch {
		case outcome == signNoResponse:
			return env.errorResultFor(r.String(), err)
		case outcome == signDenied:
			return problemResult(r.String(), env.Hint(err), "denied: the mount or the policy is missing")
		case outcome == signUnknownRole:
			return problemResult(r.String(), env.Hint(err), "%s", e.Message)
		case outcome == signNoMount:
			return problemResult(r.String(), "bao secrets list; then correct path in [pki] or [[certificate]]", "nothing is mounted at %s", r.mount)
		case outcome != signAllowed:
			return problemResult(r.String(), cmp.Or(e.MessageHint(), r.inspectHint()), "it issues nothing: %s", e.Message)
		case r.readErr == nil && !r.definition.UseCSRCommonName:
			return problemResult(r.String(), termsafe.Command("bao", "patch", r.rolePath(), "use_csr_common_name=true"), "it issues nothing: the common_name field is required")
		case r.readErr == nil && !r.definition.AllowsP256():
			return problemResult(r.String(), termsafe.Command("bao", "patch", r.rolePath(), "key_type=ec", "key_bits=256"),
				"role requires keys of type %s with %d bits: omen-agent's are EC P-256", r.definition.KeyType, r.definition.KeyBits)
		}
		return okResult(r.String(), "can be used")
	})
}

// checkOtherHostRolesDenied tries to sign with the roles of nonexistent hosts. Only a policy with a
// wildcard path allows such a request.
func checkOtherHostRolesDenied(ctx context.Context, env *checkEnv) []Result {
	hostName := env.tryLogin(ctx).session.Host
	return checkEach(env.config.Mounts(), msgNoIssuedCertificate, func(path string) []Result {
		for _, role := range []string{"omen-doctor.server", hostName + "-omen-doctor.server", hostName + ".omen-doctor"} {
			outcome, err := env.trySign(ctx, path, role)
			switch {
			case outcome == signNoResponse, outcome == signServerError:
				return env.errorResultFor(path, err)
			case outcome != signDenied:
				return problemResult(path, "", "the policy allows this host to use %s/sign/%s", path, role)
			}
		}
		return okResult(path, "roles of other hosts are denied")
	})
}

// checkPKIClientAuth checks whether this host could obtain a Keylime client certificate although it
// does not need one.
func checkPKIClientAuth(ctx context.Context, env *checkEnv) []Result {
	if !env.agent.SharesCA() {
		return okResult("", "clients of Keylime have a CA of their own, or there is no Keylime here")
	}
	role := env.tryLogin(ctx).session.Host + ".client"
	var paths []string
	for _, c := range env.config.Certificates {
		if c.Profile != config.General && c.Usage() == config.UsageServer && !slices.Contains(paths, c.Path) {
			paths = append(paths, c.Path)
		}
	}
	return checkEach(paths, "no certificate of Keylime's servers", func(path string) []Result {
		subject := path + "/sign/" + role
		if slices.ContainsFunc(env.config.Certificates, func(c config.Certificate) bool { return c.Usage() == config.UsageClient && c.Path == path }) {
			return warningResult(subject, "", "%s", agent.SharedCAWarning)
		}
		outcome, err := env.trySign(ctx, path, role)
		switch outcome {
		case signNoResponse, signServerError:
			return env.errorResultFor(subject, err)
		case signDenied, signUnknownRole, signNoMount:
			return warningResult(subject, "", "this host has no client certificate; but %s", agent.SharedCAWarning)
		}
		return problemResult(subject, "", "this host can get a certificate that makes it an administrator of Keylime, and needs none")
	})
}
