// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// A host is a machine with a software TPM, omen-agent, and its own network namespace.
type host struct {
	*testnet.Host
	f *fixture
}

// certificateDir is the directory in which hosts install all certificates except Keylime's.
const certificateDir = "/etc/ssl/settings"

// newHost returns a host that accepts SSH logins as root and is configured for the nginx profile.
func (f *fixture) newHost() *host {
	f.Helper()
	h := f.newBareHost()
	h.configure("nginx", "")
	h.startSSH("root", 22)
	return h
}

// newBareHost returns a host without agent.toml and without an SSH server.
func (f *fixture) newBareHost() *host {
	f.Helper()
	name := f.nextName("web")
	machine, err := f.network.AddRemoteHost(f.Context(), name, fmt.Sprintf("10.10.3.%d", f.nameCount))
	must.OK(f.T, err)
	f.Cleanup(func() { must.OK(f.T, f.network.RemoveHost(machine)) })
	h := &host{machine, f}
	h.extendPCR("firmware")
	return h
}

// extendPCR changes the host's boot measurements by extending PCR 0 with the digest of event.
func (h *host) extendPCR(event string) {
	h.f.Helper()
	digest := sha256.Sum256([]byte(event))
	must.OK(h.f.T, h.TPM.Extend(0, tpm2.TPMAlgSHA256, digest[:]))
}

// configure writes the host-specific part of agent.toml, with a no-op reload command because the
// host has no systemd. It adds extra to the certificate's table.
func (h *host) configure(profile, extra string) {
	h.f.Helper()
	text := fmt.Sprintf(`[tpm]
device = %q
[[certificate]]
profile = %q
%s
[certificate.files]
folder = %q
owner = "root"
[certificate.service]
action = "reload"
reload = ["/bin/true"]
`, h.TPM.Device(), profile, extra, certificateDir)
	must.OK(h.f.T, h.WriteFile(testnet.AgentConfig, []byte(text), 0o644))
}

// startSSH starts an SSH server on port that accepts only the given user.
func (h *host) startSSH(user string, port int) {
	f := h.f
	f.Helper()
	config := fmt.Sprintf("Port %d\nAllowUsers %s\nHostKey /etc/ssh/test_key\nAuthorizedKeysFile /etc/ssh/test_users\nUsePAM no\nPidFile none\n", port, user)
	must.OK(f.T, h.WriteFile("/etc/ssh/test_config", []byte(config), 0o600))
	must.OK(f.T, h.WriteFile("/etc/ssh/test_key", []byte(f.runAsOperator(0, "cat host_key")), 0o600))
	must.OK(f.T, h.WriteFile("/etc/ssh/test_users", []byte(f.runAsOperator(0, "cat key.pub")), 0o644))
	h.run(0, "mkdir -p /run/sshd && usermod -p '*' "+user) // sshd refuses a locked account
	server, err := h.Start("/var/log/sshd.log", "/usr/sbin/sshd", "-D", "-e", "-f", "/etc/ssh/test_config")
	must.OK(f.T, err)
	ctx, cancel := context.WithTimeout(f.Context(), time.Minute)
	defer cancel()
	must.OK(f.T, server.WaitUntil(ctx, func(ctx context.Context) error {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(h.IP, strconv.Itoa(port)))
		if err != nil {
			return err
		}
		return conn.Close()
	}))
}

// fleetTable returns the host's table in fleet.toml, with a certificate for nginx.
func (h *host) fleetTable() string {
	return fmt.Sprintf("[host.%s]\nnginx = %q\n", h.Name, h.FQDN())
}

// run runs a shell command on the host, checks its exit code, and returns its output.
func (h *host) run(code int, command string) string {
	h.f.Helper()
	result, err := h.Run(h.f.Context(), "sh", "-c", command)
	must.OK(h.f.T, err)
	if result.Code != code {
		h.f.Fatal(result.ExitCodeError(h.Host, code))
	}
	return result.Stdout + result.Stderr
}

func (h *host) tpmID() string {
	h.f.Helper()
	identity, err := h.ReadIdentity(h.f.Context())
	must.OK(h.f.T, err)
	return identity.TPMID
}

// leafCertificates returns the end-entity certificates in the files that match a shell pattern.
func (h *host) leafCertificates(pattern string) (leaves []*x509.Certificate) {
	h.f.Helper()
	rest := []byte(h.run(0, "for file in "+pattern+`; do sed -n '/BEGIN CERTIFICATE/,/END CERTIFICATE/p' "$file"; done`))
	for block, rest := pem.Decode(rest); block != nil; block, rest = pem.Decode(rest) {
		cert, err := x509.ParseCertificate(block.Bytes)
		must.OK(h.f.T, err)
		if !cert.IsCA {
			leaves = append(leaves, cert)
		}
	}
	if len(leaves) == 0 {
		h.f.Fatalf("%s has no certificate in %s", h.Name, pattern)
	}
	return leaves
}

// certificate returns the installed certificate of a program other than Keylime.
func (h *host) certificate() *x509.Certificate {
	h.f.Helper()
	return h.leafCertificates(certificateDir + "/*")[0]
}

// wantNames checks that a certificate has exactly these DNS names and IP addresses.
func (f *fixture) wantNames(cert *x509.Certificate, want ...string) {
	f.Helper()
	got := slices.Clone(cert.DNSNames)
	for _, ip := range cert.IPAddresses {
		got = append(got, ip.String())
	}
	if !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))) {
		f.Errorf("the certificate is for %s, want %s", strings.Join(got, ", "), strings.Join(want, ", "))
	}
}
