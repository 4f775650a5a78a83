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

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// TestReadmeQuickStart follows the README's quick start on two hosts with newly installed Keylime.
// The Keylime agent is a stand-in that never registers, so the test ends with mutual TLS between the
// components. The tests with the build tag keylimeagent continue to a successful attestation.
func TestReadmeQuickStart(t *testing.T) {
	runtime.LockOSThread() // the containers are killed when this thread exits
	tools := must.Get(testnet.FindTools())(t)
	createBridge(t)
	private, public := newSSHKeyPair(t)
	bao := startServer(t, tools, private, tools.Venv)
	node := newHost(t, tools, "node1")
	// omen-agent recognizes a current Keylime agent by the name of this option.
	agent := append(must.Get(os.ReadFile(filepath.Join(tools.Module, "bin/fake-keylime-agent")))(t), "payload_key_password"...)
	must.OK(t, os.WriteFile(filepath.Join(node.RootDir(), "usr/bin/keylime_agent"), agent, 0o755))
	node.writePrivateFile("/root/.ssh/authorized_keys", public)
	node.boot()
	for _, h := range []*debianHost{bao, node} {
		must.OK(t, h.RootFS().InstallKeylime(tools.Venv))
		h.mustRun("systemd-sysusers; systemd-tmpfiles --create keylime.conf; systemctl daemon-reload")
	}
	bao.mustRun("ssh-keyscan -t ed25519 node1 >.ssh/known_hosts")

	runPage(t, tools.Module, page{path: "README.md", sections: []string{"Quick start"}}, bao, node)

	bao.mustRun("omen-agent verify && omen plan")
	node.mustRun("omen-agent verify")
	bao.runAndMatch("0", "keylime_tenant -c cvlist", `"uuids": \[\]`)
	bao.runAndMatch("0", "cd /etc/keylime/certs && curl --silent --cacert ca.crt --cert tenant.crt --key tenant.key "+
		"https://node1.example.test:9002/version", "supported_version")
}

// wantLines checks that output contains each line of sample. The order does not matter, because
// omen works on several hosts concurrently.
func wantLines(t *testing.T, sample, output string) {
	t.Helper()
	for command := range strings.SplitSeq(sample, "\n") {
		if d := mdtest.DiffOutput("…\n"+command+"\n…", output); len(d) > 0 && command != "…" {
			t.Fatalf("the output lacks %q:\n%s", command, output)
		}
	}
}

// wantServed checks that nginx on a host serves a certificate for dnsName that chains to roots.
func wantServed(t *testing.T, roots, hostName, dnsName string) {
	t.Helper()
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM([]byte(roots)) {
		t.Fatalf("no root: %s", roots)
	}
	dialer := &net.Dialer{Timeout: 10 * time.Second}
	conn, err := tls.DialWithDialer(dialer, "tcp", hostAddress(hostName)+":443", &tls.Config{RootCAs: pool, ServerName: dnsName, MinVersion: tls.VersionTLS12})
	if err != nil {
		t.Fatalf("%s: %v", hostName, err)
	}
	_ = conn.Close()
}
