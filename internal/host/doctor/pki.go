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
			Name: "pki-role", Area: AreaIssuing, needs: []string{"login"}, run: checkPKIRole,
			Asks:   "for each certificate the PKI role exists, the host's policy allows it, and the CA answers. Where agent.toml leaves names out, the host can read the role, which lists them",
			Remedy: "check the PKI role and its mount in OpenBao",
		},
		{
			Name: "pki-names", Area: AreaIssuing, needs: []string{"pki-role"}, run: checkPKINames,
			Asks:   "the PKI role refuses names and addresses that are not this host's (any name, names beside and below its own, a foreign address, a foreign SPIFFE ID), and not the certificate's own name",
			Remedy: "an operator writes the role again, with each name spelled out: omen apply",
		},
		{
			Name: "pki-other-host", Area: AreaIssuing, needs: []string{"login"}, run: checkPKIOtherHost,
			Asks:   "the host's policy keeps it from the PKI roles of other hosts",
			Remedy: "an operator removes sign paths with a pattern from the policy omen-host-<host>, and wider policies from the auth role; then omen apply",
		},
		{
			Name: "pki-client-auth", Area: AreaIssuing, needs: []string{"login"}, run: checkPKIClientAuth,
			Asks:   "this host cannot get a client certificate of the CA by which Keylime recognises administrators, unless one is configured",
			Remedy: "delete the role <host>.client of that mount; then give Keylime's client certificates a CA of their own: omen init --keylime",
		},
		{
			Name: "pki-anchor", Area: AreaIssuing, run: checkAnchors,
			Asks:   "the roots that chains must reach are valid, and will be for weeks",
			Remedy: "replace the CA in time: add its new root to the anchor file of every host, then switch the CA, then run omen-agent renew on every host",
		},
		{
			Name: "pki-ca", Area: AreaIssuing, needs: []string{"openbao-tls"}, run: checkCAs,
			Asks: "the CAs that issue to this host stay valid for weeks longer than a certificate",
			Remedy: "add the new CA's root to the anchor file of every host, then replace the CA. Until then OpenBao refuses certificates that would outlive it," +
				" or shortens them (leaf_not_after_behavior=truncate)",
		},
		{
			Name: "pki-crl", Area: AreaIssuing, needs: []string{"openbao-tls"}, run: checkCRLs,
			Asks:   "the revocation list of each PKI mount has not expired: clients that check an expired one refuse every certificate",
			Remedy: "correct path in [pki] or [[certificate]]",
		},
	}
}

// An answer is what the CA says to a request without a CSR.
type answer int

const (
	noAnswer answer = iota
	failing         // OpenBao cannot say, as when the role's issuer is missing
	denied          // by the policy
	noMount
	unknownRole
	allowed  // only the CSR is wrong
	rejected // for another reason
)

// try finds out whether the host may use a role. Nothing can be issued, so there is always an error.
func (p *exam) try(ctx context.Context, path, role string) (answer, error) {
	_, err := p.agent.OpenBao().Once().Sign(ctx, p.login(ctx).session, path, role, []byte("omen-agent doctor"), issuer.MinTTL)
	switch e, is := errors.AsType[*bao.Error](err); {
	case !is:
		return noAnswer, cmp.Or(err, errors.New("the CA signed what is no request"))
	case e.Kind != bao.KindRejected:
		return map[bao.Kind]answer{bao.KindDenied: denied, bao.KindFailing: failing}[e.Kind], err
	case strings.Contains(e.Message, "unknown role"):
		return unknownRole, err
	case strings.Contains(e.Message, "no handler for route"):
		return noMount, err
	case strings.Contains(e.Message, "csr"):
		return allowed, err
	}
	return rejected, err
}

// issuance is a role that issues certificates to this host, and what for.
type issuance struct {
	path, role string
	cert       *config.Certificate // the first of it, with its names
	unnamed    error               // why it has none, where they are to be the role's
	allows     *pkirole.Role
	unread     error // why that is not known
}

func (i issuance) String() string { return i.path + "/sign/" + i.role }

// stored is the path of the role itself, which an operator reads.
func (i issuance) stored() string { return i.path + "/roles/" + i.role }

func (i issuance) compare() string {
	return "correct what the message names, in the role or in its mount: " + termsafe.Command("bao", "read", i.stored()) + " shows the role"
}

// issuances are those of the configuration, each once.
func (p *exam) issuances(ctx context.Context) []issuance {
	var all []issuance
	for _, c := range p.config.Certificates {
		if c.Usage() == config.Root {
			continue
		}
		session := p.login(ctx).session
		one := issuance{path: c.Path, role: c.PKIRole(session.Host)}
		if !slices.ContainsFunc(all, func(known issuance) bool { return known.String() == one.String() }) {
			one.cert, one.unnamed = p.agent.Named(ctx, session, &c)
			one.allows, one.unread = p.agent.OpenBao().ReadPKIRole(ctx, session, one.path, one.role)
			all = append(all, one)
		}
	}
	return all
}

const noCertificate = "agent.toml has no certificate that OpenBao issues"

func checkPKIRole(ctx context.Context, p *exam) []Result {
	return eachOf(p.issuances(ctx), noCertificate, func(i issuance) []Result {
		if i.unnamed != nil {
			return p.failed(i.stored(), i.unnamed)
		}
		said, err := p.try(ctx, i.path, i.role)
		switch e, _ := errors.AsType[*bao.Error](err); {
		case said == noAnswer:
			return p.failed(i.String(), err)
		case said == denied:
			return problem(i.String(), p.Hint(err), "denied: the mount or the policy is missing")
		case said == unknownRole:
			return problem(i.String(), p.Hint(err), "%s", e.Message)
		case said == noMount:
			return problem(i.String(), "bao secrets list; then correct path in [pki] or [[certificate]]", "nothing is mounted at %s", i.path)
		case said != allowed:
			return problem(i.String(), cmp.Or(e.Meant(), i.compare()), "it issues nothing: %s", e.Message)
		case i.unread == nil && !i.allows.UsesCN:
			return problem(i.String(), termsafe.Command("bao", "patch", i.stored(), "use_csr_common_name=true"), "it issues nothing: the common_name field is required")
		case i.unread == nil && !i.allows.TakesP256():
			return problem(i.String(), termsafe.Command("bao", "patch", i.stored(), "key_type=ec", "key_bits=256"),
				"role requires keys of type %s with %d bits: omen-agent's are EC P-256", i.allows.KeyType, i.allows.KeyBits)
		}
		return ok(i.String(), "can be used")
	})
}

// checkPKIOtherHost asks for the roles of hosts that do not exist. Only a policy with a pattern lets
// the request through.
func checkPKIOtherHost(ctx context.Context, p *exam) []Result {
	own := p.login(ctx).session.Host
	return eachOf(p.config.Mounts(), noCertificate, func(path string) []Result {
		for _, role := range []string{"omen-doctor.server", own + "-omen-doctor.server", own + ".omen-doctor"} {
			switch said, err := p.try(ctx, path, role); {
			case said == noAnswer, said == failing:
				return p.failed(path, err)
			case said != denied:
				return problem(path, "", "the policy allows this host to use %s/sign/%s", path, role)
			}
		}
		return ok(path, "roles of other hosts are denied")
	})
}

// checkPKIClientAuth looks for a role that would issue a client certificate that is not configured.
func checkPKIClientAuth(ctx context.Context, p *exam) []Result {
	if !p.agent.SharesCA() {
		return ok("", "clients of Keylime have a CA of their own, or there is no Keylime here")
	}
	role := p.login(ctx).session.Host + ".client"
	var paths []string
	for _, c := range p.config.Certificates {
		if c.Profile != config.General && c.Usage() == config.Server && !slices.Contains(paths, c.Path) {
			paths = append(paths, c.Path)
		}
	}
	return eachOf(paths, "no certificate of Keylime's servers", func(path string) []Result {
		about := path + "/sign/" + role
		if slices.ContainsFunc(p.config.Certificates, func(c config.Certificate) bool { return c.Usage() == config.Client && c.Path == path }) {
			return warning(about, "", "%s", agent.SharedCA)
		}
		switch said, err := p.try(ctx, path, role); said {
		case noAnswer, failing:
			return p.failed(about, err)
		case denied, unknownRole, noMount:
			return warning(about, "", "this host has no client certificate; but %s", agent.SharedCA)
		}
		return problem(about, "", "this host can get a certificate that makes it an administrator of Keylime, and needs none")
	})
}
