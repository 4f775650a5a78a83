// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/testnet"
)

// automationImage is a root file system with Ansible and cloud-init. cloud-init is disabled by
// default, and limited to the NoCloud data source.
const automationImage = "debian-automate.tar"

// publishRepositoryScript serves a copy of the unsigned repository, signed with a throwaway key. It also
// exports a second key, which has signed nothing.
const publishRepositoryScript = `set -e
for name in omen other; do
	gpg --batch --passphrase '' --quick-generate-key $name@example.test rsa2048 sign
	gpg --armor --export $name@example.test >$name.asc
done
mkdir /var/www/omen
cp -rL packages/repo /var/www/omen/current
cd /var/www/omen/current/apt
gpg --yes --local-user omen@example.test --clearsign --output InRelease Release
systemctl restart nginx`

const repositoryNginxConfig = `server {
  listen 443 ssl;
  ssl_certificate     /etc/nginx/packages/tls.pem;
  ssl_certificate_key /etc/nginx/packages/tls.pem;
  root /var/www;
}
`

const automationFleet = `server = "https://bao.example.test:8200"

[host.web3]
nginx = ["web3.example.test"]
`

// automationEnv is the setup that the guides for Ansible and cloud-init assume. One host runs
// OpenBao, the package repository and Ansible.
type automationEnv struct {
	t        *testing.T
	tools    testnet.Tools
	bao      *debianHost
	sshKey   string // the operator's public SSH key
	webCA    string // root CA of the repository's TLS certificate, in PEM
	joinHash string // SHA-256 digest of the join document
	// placeholders holds the values that earlier sections of a guide have captured.
	placeholders map[string]string
}

// newAutomationEnv starts the server, publishes the package repository, and runs "omen init" with
// extraFlags.
func newAutomationEnv(t *testing.T, extraFlags string) *automationEnv {
	t.Helper()
	runtime.LockOSThread() // the containers are killed when this thread exits
	tools, err := testnet.FindTools()
	must.OK(t, err)
	createBridge(t)
	private, public := newSSHKeyPair(t)
	bao := startServerFromImage(t, tools, automationImage, private, filepath.Join(tools.Module, "dist/ansible/roles")+":/root/roles")
	ca := testca.NewWithExpiry(t, "web", time.Now().AddDate(1, 0, 0))
	e := &automationEnv{t: t, tools: tools, bao: bao, sshKey: public, webCA: string(ca.RootPEM), placeholders: map[string]string{}}
	chain, key := ca.Issue(t, testca.LeafOptions{Name: "packages.example.test", Usages: testca.ServerUsage()})
	bao.writePrivateFile("/etc/nginx/packages/tls.pem", string(chain)+string(key))
	bao.WriteFile("/etc/nginx/conf.d/site.conf", repositoryNginxConfig)
	bao.mustRun(publishRepositoryScript)
	bao.mustRun("dpkg --install openbao-plugin-auth-tpm_*.deb omen_*.deb")
	bao.mustRun("omen init --yes --domain example.test " + extraFlags)
	e.joinHash = bao.runAndMatch("0", "omen join-command nginx", `^omen-agent join https://bao.example.test:8200 (\S+) nginx$`)
	e.placeholders["JOIN_HASH"] = e.joinHash
	bao.WriteFile("/root/fleet.toml", automationFleet)
	return e
}

func (e *automationEnv) readFile(name string) string {
	e.t.Helper()
	text, err := os.ReadFile(filepath.Join(e.tools.Module, name))
	must.OK(e.t, err)
	return string(text)
}

// follow runs sections of a guide on the server and on hosts.
func (e *automationEnv) follow(path string, sections []string, hosts ...*debianHost) {
	e.t.Helper()
	runPage(e.t, e.tools.Module, page{path: path, sections: sections, values: e.placeholders}, append(hosts, e.bao)...)
}

// newHost prepares a host that has no package sources and no DNS server. The caller must boot the
// host.
func (e *automationEnv) newHost(name string) *debianHost {
	e.t.Helper()
	host := newHostFromImage(e.t, e.tools, automationImage, name)
	host.WriteFile("/etc/hosts", "127.0.0.1 localhost "+name+"\n"+hostAddress("bao")+" bao.example.test packages.example.test\n")
	host.WriteFile("/etc/resolv.conf", "")
	host.WriteFile("/etc/apt/sources.list", "")
	host.WriteFile("/usr/local/share/ca-certificates/web.crt", e.webCA)
	must.OK(e.t, host.RootFS().Chroot(e.t.Context(), "update-ca-certificates"))
	return host
}

// approve approves a pending host, and waits until the host has finished joining.
func (e *automationEnv) approve(host *debianHost, code string) {
	e.t.Helper()
	e.bao.mustRun("echo " + code + " | omen approve " + host.name)
	e.waitUntilJoined(host)
}

// waitUntilJoined waits until a host has finished the join that was waiting for approval.
func (e *automationEnv) waitUntilJoined(host *debianHost) {
	e.t.Helper()
	host.runUntil("test ! -e /etc/omen-agent/waiting.json", func(_ string, ok bool) bool { return ok })
	host.mustRun("systemctl is-active omen-agent")
}

// servedSerial verifies the certificate that nginx serves, and returns its serial number.
func (e *automationEnv) servedSerial(host *debianHost) string {
	e.t.Helper()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(e.bao.mustRun("bao read -field=certificate pki_root/cert/ca")))
	config := &tls.Config{RootCAs: roots, ServerName: host.name + ".example.test", MinVersion: tls.VersionTLS12}
	conn, err := tls.DialWithDialer(&net.Dialer{Timeout: 10 * time.Second}, "tcp", hostAddress(host.name)+":443", config)
	must.OK(e.t, err)
	serial := conn.ConnectionState().PeerCertificates[0].SerialNumber.String()
	must.OK(e.t, conn.Close())
	return serial
}

// replacePlaceholder replaces placeholder with value. It fails the test if text does not contain
// placeholder.
func replacePlaceholder(t *testing.T, text, placeholder, value string) string {
	t.Helper()
	if !strings.Contains(text, placeholder) {
		t.Fatalf("no %q in:\n%s", placeholder, text)
	}
	return strings.ReplaceAll(text, placeholder, value)
}
