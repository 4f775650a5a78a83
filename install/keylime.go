// SPDX-License-Identifier: Apache-2.0

package install

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"strconv"
	"time"

	"funlab.casa/omen/install/account"
	"funlab.casa/omen/install/fileset"
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/util/errhint"
)

// checkProfiles refuses profiles that do not go together. A host that pushes its evidence must have
// no client certificate: Keylime takes the holder of one for an administrator.
func checkProfiles(members []*member) error {
	if memberOf(members, keylime.VerifierClient) != nil && memberOf(members, keylime.Verifier) == nil {
		return fmt.Errorf("profile %s needs a certificate with profile %s beside it", keylime.VerifierClient, keylime.Verifier)
	}
	for _, m := range members {
		switch {
		case memberOf(members, keylime.PushAgent) == nil:
		case m.profile.Usage == x509.ExtKeyUsageClientAuth:
			return errhint.Errorf("keep it on another host", "client certificate %s on a host with profile %s", m.item.Name, keylime.PushAgent)
		case m.profile.Name == keylime.Agent:
			return errhint.Errorf("remove one of the two: a host runs one agent", "profiles %s and %s together", keylime.Agent, keylime.PushAgent)
		}
	}
	return nil
}

// keylimeUser is the user of Keylime's own units and packages.
const keylimeUser = "keylime"

// findKeylime completes findProgram for a service of Keylime.
func findKeylime(ctx context.Context, s site, p *program, spec service.Spec) (err error) {
	if p.profile.RunsAs { // it starts as root and then becomes run_as, so its present user is no guide
		spec.User = cmp.Or(spec.User, "root")
	} else {
		spec.Default = keylimeUser
	}
	configured := p.address
	if err := readSettings(s, p, configured, nil); err != nil {
		return err
	}
	spec.Port = probe.Port(p.address)
	if p.controller, err = service.Find(ctx, spec); err != nil || !p.profile.IsOverridden(p.controller.Environment()) {
		return err
	}
	if err = readSettings(s, p, configured, p.controller.Environment()); err != nil {
		p.controller.Close()
	}
	return err
}

// readSettings takes a service's user from its settings, and its address unless one is configured.
func readSettings(s site, p *program, configured string, environment []string) error {
	if configured != "" && !p.profile.RunsAs {
		return nil
	}
	planned, _, err := s.Attestation.Settings(s.Root, p.profile, environment, nil)
	if err != nil {
		return err
	}
	settings, err := p.profile.LoadPlanned(s.Root, environment, planned)
	if err != nil {
		return err
	}
	if p.profile.RunsAs {
		p.runAs = settings.Get("run_as", "keylime:tss")
	}
	if configured != "" || p.profile.RootOnly {
		return nil
	}
	ip, port, err := p.profile.Endpoint(settings)
	p.address = probe.Address(ip, port)
	return err
}

// keylimeOwner returns the user that reads a key of Keylime. The tenant is a command, with no service.
func keylimeOwner(s site, m *member) (account.Account, error) {
	switch p := m.program; {
	case p == nil && m.item.Service.User != "":
		return s.findUser(m.item.Service.User)
	case p == nil:
		return keylimeAccount(s)
	case p.runAs != "" && p.controller.Account().UID == 0:
		return s.findUser(p.runAs)
	}
	return m.program.controller.Account(), nil
}

// keylimeAccount returns the user keylime, or root if there is none.
func keylimeAccount(s site) (account.Account, error) {
	user, err := s.findUser(keylimeUser)
	if errors.Is(err, ErrMissingUser) {
		return s.accounts().ByUID(0, 0), nil
	}
	return user, err
}

// getsFirstECKey reports whether the agent's version has to be checked. Once it has an EC key of
// ours, it no longer answers a plain /version, and the question is settled.
func getsFirstECKey(f *found, agent *member) bool {
	settled := f.current.ours && hasKey(f.current.leaf(agent.item.Name), x509.ECDSA)
	return !settled && agent.fresh != nil && hasKey(agent.fresh.Leaf(), x509.ECDSA)
}

// checkAgentVersion refuses an agent that is older than rust-keylime 0.2.9, or of unknown version.
// It asks the agent itself, then the packages, then the configuration.
func checkAgentVersion(ctx context.Context, s site, m *member) error {
	const hint = keylime.OldAgentRemedy
	agent := m.program
	if versions, err := probe.PlainVersion(ctx, agent.address); err == nil && versions.Known() {
		if keylime.APIUsesEC(versions.One, versions.Supported) {
			return nil
		}
		return errhint.Errorf(hint, "%w: %s answers with API %q, rust-keylime 0.2.9 begins at 2.5", keylime.ErrOldAgent, agent.address, versions.One)
	}
	version, source := m.item.AgentVersion, "agent_version in the configuration"
	for _, name := range append(agent.controller.Executables(), "/usr/bin/keylime_agent", "/usr/local/bin/keylime_agent") {
		if packaged, err := keylime.PackageVersion(ctx, s.Root, name); err == nil {
			version, source = packaged, "the package of "+name
			break
		}
	}
	switch enough, err := keylime.UsesEC(version); {
	case version == "":
		return errhint.Errorf(keylime.UnknownAgentRemedy, "%w: its version is not known: mTLS is already on, no package owns it, agent_version is not configured", keylime.ErrOldAgent)
	case err != nil:
		return fmt.Errorf("%s: %w", source, err)
	case !enough:
		return errhint.Errorf(hint, "%w: it is %s, says %s; every quote would fail before 0.2.9", keylime.ErrOldAgent, version, source)
	}
	return nil
}

// registrarPatience is how long a registrar may be away, as when it restarts.
const registrarPatience = 20 * time.Second

// awaitRegistrar waits for the registrar that the agent's settings name after the change, if they name
// one. The agent listens only after it has registered.
func awaitRegistrar(ctx context.Context, f *found, c *change, agent *program) error {
	settings, err := agent.profile.LoadPlanned(f.site.Root, agent.controller.Environment(), c.plannedSettings(agent.profile.Component))
	if err != nil {
		return err
	}
	ip, port, err := serverOf(settings, agent.profile, keylime.Registrar)
	if ip == "" || err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, registrarPatience)
	defer cancel()
	if err = probe.Ready(ctx, probe.Address(ip, port), nil); err == nil {
		return nil
	}
	hint := "start the registrar first: the agent cannot come back without it"
	if keylime.IsLoopback(ip) && memberOf(f.members, keylime.Registrar) == nil {
		hint = "registrar_ip in the Keylime agent's configuration is " + ip + ", which is this host. Set it to the registrar's address, " +
			"or give this host attest in fleet.toml. If the registrar does run on this host, start the registrar first"
	}
	return errhint.Errorf(hint, "the agent is not restarted: its registrar does not answer: %w", err)
}

// serverIn returns the address of the verifier or registrar in the settings of a client.
func serverIn(s site, client keylime.Profile, profile string, environment []string) (ip string, port int, err error) {
	settings, err := client.LoadWith(s.Root, environment)
	if err != nil {
		return "", 0, err
	}
	return serverOf(settings, client, profile)
}

func serverOf(settings keylime.Settings, client keylime.Profile, profile string) (ip string, port int, err error) {
	server, _ := keylime.Find(profile)
	text := settings.Get(server.Component+"_port", strconv.Itoa(server.Port))
	number, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return "", 0, fmt.Errorf("%s.conf: %s_port = %q is not a port", client.Component, server.Component, text)
	}
	return settings.Get(server.Component+"_ip", ""), int(number), nil
}

// awaitListening waits until a service listens. One that listened before gets more time.
func awaitListening(ctx context.Context, p *program) error {
	limit := service.Patience(ctx, p.controller)
	if p.before.ran() && !p.before.silent {
		limit = p.before.longestStart()
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	defer service.Tell(ctx, p.controller)()
	return probe.Ready(ctx, p.address, p.controller.Alive)
}

// checkClients checks that a service refuses a client without a certificate, and one with the
// service's own. It must accept a client certificate of this host, if there is one.
func checkClients(ctx context.Context, f *found, s snapshot, p *program, own *keypair.Pair) []Finding {
	anonymous, request := probe.Closed, probe.Server
	if p.profile.Name == keylime.Agent {
		anonymous, request = probe.Demands, probe.Agent // an agent has no public page
	}
	target := p.target(s)
	target.Apart = fileset.ApartFromClients(s.files, own.Leaf())
	findings := []Finding{
		{Certificate: p.certificate, Check: checkNobody, Err: anonymous(ctx, target)},
		{Certificate: p.certificate, Check: checkOwn, Err: probe.Refuses(ctx, target, *forTLS(ctx, own, f.site.Sign))},
	}
	for _, profile := range []string{keylime.Tenant, keylime.VerifierClient} {
		if m := memberOf(f.members, profile); m != nil {
			client, err := s.pair(m.item.Name)
			if err == nil {
				err = request(ctx, target, forTLS(ctx, client, f.site.Sign))
			}
			if !errors.Is(err, ErrNotInstalled) {
				return append(findings, Finding{Certificate: p.certificate, Check: checkClient, Err: err})
			}
		}
	}
	return findings
}

// forTLS returns a pair for a handshake. A key in the TPM is offered only for what it can sign.
func forTLS(ctx context.Context, pair *keypair.Pair, sign SignFunc) *tls.Certificate {
	certificate := &tls.Certificate{Certificate: rawOf(pair.Chain), PrivateKey: pair.Signer, Leaf: pair.Leaf()}
	if key, resident := pair.Signer.(*keypair.Resident); resident {
		key.Lend(ctx, sign)
		certificate.SupportedSignatureAlgorithms = []tls.SignatureScheme{tls.ECDSAWithP256AndSHA256}
	}
	return certificate
}
