// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"crypto/x509"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// testProgram checks that the names configured for a built-in profile appear in each of the
// profile's certificates.
func testProgram(f *fixture, name string) {
	p, _ := program.Find(name)
	if p.Certificates[0].Keylime {
		testKeylimeProgram(f, p)
		return
	}
	f.initialize()
	h := f.newBareHost()
	h.configure(name, "")
	h.startSSH("root", 22)
	h.wantNamesApplied(name)
}

func testCustomProgram(f *fixture) {
	f.initialize()
	h := f.newBareHost()
	must.OK(f.T, h.WriteFile("/etc/omen-agent/programs/shop.toml", []byte("[service]\nreload = [\"/bin/true\"]\n"), 0o644))
	h.configure("shop", "")
	h.startSSH("root", 22)
	h.wantNamesApplied("shop")
}

// wantNamesApplied applies a DNS name and an IP address for a profile, and then replaces the
// address with another DNS name. It checks the installed certificate each time.
func (h *host) wantNamesApplied(name string) {
	f := h.f
	f.Helper()
	for _, second := range []string{h.IP, "www." + testnet.Domain} {
		f.apply(fmt.Sprintf("[host.%s]\n%s = [%q, %q]\n", h.Name, name, h.FQDN(), second), "--prune")
		f.wantNames(h.certificate(), h.FQDN(), second)
	}
}

func testKeylimeProgram(f *fixture, p program.Program) {
	const name = "keylime." + testnet.Domain
	f.initialize("--keylime")
	components := []string{p.Name}
	others := ""
	if p.Name == "agent" { // omen-agent starts the Keylime agent only with a registrar
		components = append(components, "registrar")
		others = `registrar = "registrar.` + testnet.Domain + `"`
	}
	h := f.newKeylimeHost(components...)
	f.apply(fmt.Sprintf("[host.%s]\naddress = %q\n%s = %q\n%s", h.Name, h.IP, p.Name, name, others))
	for _, c := range p.Certificates {
		want := []string{name}
		if c.Usage == program.UsageServer {
			want = append(want, h.IP, "localhost", "127.0.0.1", "::1")
		}
		f.wantNames(h.keylimeCertificate(c.Name), want...)
	}
}

// newKeylimeHost returns a host with the given Keylime components installed. omen-agent starts
// them.
func (f *fixture) newKeylimeHost(components ...string) *host {
	f.Helper()
	h := f.newBareHost()
	var certificates []testnet.Certificate
	for _, c := range append(testnet.SpireCertificates(), testnet.AgentCertificate(h.IP)) {
		if !slices.Contains(components, c.Name) {
			continue
		}
		must.OK(f.T, f.network.InstallKeylime(f.Context(), h.Host, testnet.Component(c.Name)))
		if c.Service != nil {
			c.Service.Probe = strings.Replace(c.Service.Probe, testnet.SpireIP, h.IP, 1)
		}
		certificates = append(certificates, c)
	}
	h.run(0, fmt.Sprintf("sed -i s/%s/%s/ /etc/keylime/*.conf", testnet.SpireIP, h.IP))
	must.OK(f.T, h.WriteLocalConfig(certificates))
	h.startSSH("root", 22)
	return h
}

func (h *host) keylimeCertificate(name string) *x509.Certificate {
	h.f.Helper()
	return h.leafCertificates(testnet.CertsDir + "/" + name + ".crt")[0]
}

// testQuarantine checks that the setting named key reaches agent.toml, and that it lets the
// host's token quarantine another host. Package attestation tests the steps in between.
func testQuarantine(f *fixture, key string) {
	f.initialize("--keylime")
	tenant := f.newKeylimeHost("tenant")
	target := f.newHost()
	tables := target.fleetTable() + fmt.Sprintf("[host.%s]\ntenant = %q\n", tenant.Name, tenant.FQDN())
	request := fmt.Sprintf("BAO_TOKEN=$(omen-agent login --print) bao write -address=%s -ca-cert=%s -namespace=%s auth/tpm/quarantine tpm_id=%s",
		testnet.BaoAddress, testnet.BaoCAFile, f.namespace, target.tpmID())
	const setting = "grep -q '^quarantine *= true' " + testnet.AgentConfig

	f.apply(tables + key + " = true")
	tenant.run(0, setting)
	target.run(0, "omen-agent login")
	tenant.run(0, request)
	f.wantContains(target.run(exitRefused, "omen-agent login"), "host-disabled")

	f.runAsOperator(0, "omen enable --yes "+target.Name)
	f.apply(tables + key + " = false")
	tenant.run(1, setting)
	f.wantContains(tenant.run(2, request), "permission denied")
}
