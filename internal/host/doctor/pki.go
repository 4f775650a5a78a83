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
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/issuer"
)

func pkiChecks() []Check {
	return []Check{
		{
			Name: "pki-role", Area: AreaIssuing, dependsOn: []string{"login"}, run: checkPKIRole,
			Description: "For each certificate, the PKI role exists, the host's policy allows signing with it, and the CA responds. If agent.toml lists no names, the host can read them from the role.",
			Hint:        "check the PKI role and its mount in OpenBao",
		},
		{
			Name: "pki-names", Area: AreaIssuing, dependsOn: []string{"pki-role"}, run: checkPKINames,
			Description: "Each PKI role allows the certificate's own name, and refuses names, IP addresses and SPIFFE IDs that do not belong to this host, including subdomains.",
			Hint:        `rewrite the role so that it lists each name explicitly. To do that, run "omen apply" on the operator's machine`,
		},
		{
			Name: "pki-other-host", Area: AreaIssuing, dependsOn: []string{"login"}, run: checkOtherHostRolesDenied,
			Description: "The host's policy does not let it use the PKI roles of other hosts.",
			Hint:        `remove sign paths with wildcards from the policy omen-host-<host>, and remove broader policies from the auth role. Then run "omen apply"`,
		},
		{
			Name: "pki-client-auth", Area: AreaIssuing, dependsOn: []string{"login"}, run: checkPKIClientAuth,
			Description: "Unless one is configured, this host cannot get a client certificate that Keylime would accept as an administrator.",
			Hint:        `Keylime must trust a CA that signs only its administrators' certificates. See "A separate CA for Keylime's clients" in the manual (plugin/pki-roles.md)`,
		},
		{
			Name: "pki-anchor", Area: AreaIssuing, run: checkAnchorFiles,
			Description: "The root CAs in the anchor files are valid, and will not expire in the coming weeks.",
			Hint:        `renewals stop when the root expires. See "The CA cannot issue certificates" in the manual (troubleshooting.md)`,
		},
		{
			Name: "pki-ca", Area: AreaIssuing, dependsOn: []string{"openbao-tls"}, run: checkCAs,
			Description: "The CAs that issue this host's certificates will stay valid for weeks longer than a new certificate.",
			Hint:        `OpenBao refuses or shortens certificates that would outlive the CA. See "The CA cannot issue certificates" in the manual (troubleshooting.md)`,
		},
		{
			Name: "pki-crl", Area: AreaIssuing, dependsOn: []string{"openbao-tls"}, run: checkCRLs,
			Description: "The certificate revocation list (CRL) of each PKI mount has not expired. Clients that check an expired CRL refuse every certificate.",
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
		return signNoResponse, errors.New("the CA signed a deliberately invalid request")
	}
	e, ok := errors.AsType[*bao.Error](err)
	switch {
	case !ok, bao.IsForeign(err):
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
	return "correct the cause in the role or in its mount. To see the role, run: " + termsafe.Command("bao", "read", r.rolePath())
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
			return problemResult(r.String(), env.Hint(err), "permission denied, so the mount or the policy is missing")
		case outcome == signUnknownRole:
			return problemResult(r.String(), env.Hint(err), "%s", e.Message)
		case outcome == signNoMount:
			return problemResult(r.String(), `correct path in [pki] or [[certificate]]. To see the mounts, run "bao secrets list"`, "nothing is mounted at %s", r.mount)
		case outcome != signAllowed:
			return problemResult(r.String(), cmp.Or(e.MessageHint(), r.inspectHint()), "the role cannot issue certificates: %s", e.Message)
		case r.readErr == nil && !r.definition.UseCSRCommonName:
			return problemResult(r.String(), "this host needs a role with use_csr_common_name=true", "the role cannot issue certificates: the common_name field is required")
		case r.readErr == nil && !r.definition.AllowsP256():
			return problemResult(r.String(), "this host needs a role with key_type=ec and key_bits=256",
				"the role requires keys of type %s with %d bits, but omen-agent uses EC P-256 keys", r.definition.KeyType, r.definition.KeyBits)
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
		return okResult("", "Keylime's clients have a separate CA, or this host does not run Keylime")
	}
	role := env.tryLogin(ctx).session.Host + ".client"
	var paths []string
	for _, c := range env.config.Certificates {
		if c.Profile != config.General && c.Usage() == config.UsageServer && !slices.Contains(paths, c.Path) {
			paths = append(paths, c.Path)
		}
	}
	return checkEach(paths, "this host has no Keylime server certificate", func(path string) []Result {
		subject := path + "/sign/" + role
		if slices.ContainsFunc(env.config.Certificates, func(c config.Certificate) bool { return c.Usage() == config.UsageClient && c.Path == path }) {
			return warningResult(subject, "", "%s", agent.SharedCAWarning)
		}
		outcome, err := env.trySign(ctx, path, role)
		switch outcome {
		case signNoResponse, signServerError:
			return env.errorResultFor(subject, err)
		case signDenied, signUnknownRole, signNoMount:
			return warningResult(subject, "", "this host has no client certificate, but %s", agent.SharedCAWarning)
		}
		return problemResult(subject, "", "this host can get a certificate that makes it a Keylime administrator, although it does not need one")
	})
}
