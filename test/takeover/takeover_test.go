// SPDX-License-Identifier: Apache-2.0

package takeover_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

const (
	commonName   = "www.funlab.casa"
	manualCAName = "Manual"
	manualIssuer = manualCAName + " intermediate"
)

func (d deployment) name() string { return fmt.Sprintf("takeover-%d", d.port) }

// startScript returns the path of the script that starts or restarts the server.
func (d deployment) startScript() string { return "/usr/local/bin/start-" + d.name() }

func (d deployment) address() string { return fmt.Sprintf("127.0.0.1:%d", d.port) }

// newDeployment chooses the file paths that agent.toml and the server's configuration use for a
// scenario.
func newDeployment(s scenario, port int) deployment {
	d := deployment{scenario: s, port: port, usesTLS: s.initialState != "plain"}
	d.homeDir = "/var/lib/" + d.name()
	d.setsOwner = s.initialState == "omen" && s.runsAs != "root"
	return d.withParentDir("/etc")
}

// withParentDir returns a copy of d whose certificate directory is in parent.
func (d deployment) withParentDir(parent string) deployment {
	d.certDir = parent + "/" + d.name()
	d.certFile = d.certDir + "/" + d.name() + ".crt"
	d.keyFile = d.certDir + "/" + d.name() + ".key"
	d.combinedFile = d.certDir + "/web.pem"
	if d.initialState == "other-tool" {
		d.certFile = d.certDir + "/fullchain.pem"
		d.keyFile = d.certDir + "/privkey.pem"
	}
	return d
}

// checkTakeover sets up a deployment, runs "omen-agent renew", and checks the rules in the package
// comment.
func (r *runner) checkTakeover(d deployment) {
	r.Helper()
	r.mustShell(`install -d -o "$1" "$2"`, d.spec().account, d.homeDir)
	r.createCertDir(d)
	if d.initialState == "omen" {
		r.writeAgentConfig(d, "")
		r.renew(0)
		if r.Failed() {
			r.FailNow()
		}
	} else if d.usesTLS {
		r.writeManualCertificate(d)
	}
	if d.dirKind == "acl" {
		r.mustShell(filesScript+` grant second "$1"`, r.serverKeyFile(d))
	}
	r.installServer(d)
	if d.initialState != "stopped" {
		r.mustShell(d.startScript())
		r.waitForServer(d, d.usesTLS)
	}
	r.writeAgentConfig(d, r.serviceConfig(d))
	filesBefore := r.mustShell(filesScript + " list " + d.certDir)
	oldCert := r.servedCertificate(d)
	if d.incompatibility() != "" {
		output := r.renew(8)
		r.wantRolledBack(d, filesBefore, oldCert, output)
		return
	}
	replaced := r.installedCertificate(d)
	output := r.renew(0)
	r.wantNewCertificate(d, replaced, output)
}

// serverKeyFile returns the path of the file from which the server reads its key.
func (r *runner) serverKeyFile(d deployment) string {
	if d.server == "haproxy" {
		return d.combinedFile
	}
	return d.keyFile
}

// createCertDir creates the certificate directory in the form that d.dirKind specifies.
func (r *runner) createCertDir(d deployment) {
	r.Helper()
	linkTarget := "/var/lib/certificates-" + d.name()
	r.mustShell(map[string]string{
		"dir": `mkdir "$1"`, "acl": `mkdir "$1"`,
		"setgid":  `install -d -m 2755 -g "$(id -gn "$3")" "$1"`,
		"symlink": `mkdir "$2" && ln -s "$2" "$1"`,
		"mount":   `mkdir "$1" && mount -t tmpfs -o mode=0755 none "$1"`,
	}[d.dirKind], d.certDir, linkTarget, d.spec().account)
}

// writeManualCertificate writes the certificate and key that the server uses before the takeover.
func (r *runner) writeManualCertificate(d deployment) {
	r.Helper()
	options := testca.LeafOptions{Name: commonName, Usages: testca.ServerUsage()}
	if d.initialState != "ec" && d.initialState != "other-tool" {
		options.Key = testca.NewRSAKey(r)
	}
	chain, key := testca.New(r, manualCAName).Issue(r, options)
	if d.server == "haproxy" {
		r.writeFile(d.combinedFile, string(key)+string(chain), "0644")
	} else {
		r.writeFile(d.certFile, string(chain), "0644")
		r.writeFile(d.keyFile, string(key), "0600")
	}
	r.mustShell(map[string]string{
		"root":    `chmod 0600 "$1"`,
		"account": `chown "$2:" "$1" && chmod 0600 "$1"`,
		"group":   `chown "root:$(id -gn "$2")" "$1" && chmod 0640 "$1"`,
	}[d.keyOwner], r.serverKeyFile(d), d.spec().account)
}

// writeAgentConfig writes agent.toml. It omits the [certificate.service] table if service is empty.
func (r *runner) writeAgentConfig(d deployment, service string) {
	r.Helper()
	text := r.baseConfig + fmt.Sprintf("\n[[certificate]]\nname = %q\nprofile = \"general\"\nusage = \"server\"\ncommon_name = %q\nkey = %q\n[certificate.files]\nfolder = %q\n",
		d.name(), commonName, d.keyStorage, d.certDir)
	if d.initialState == "other-tool" {
		text += "certificate = \"fullchain.pem\"\nkey = \"privkey.pem\"\n"
	}
	if d.setsOwner {
		text += fmt.Sprintf("owner = %q\n", d.spec().account)
	}
	if d.server == "haproxy" {
		text += "combined = \"web.pem\"\n"
	}
	if service != "" {
		text += "[certificate.service]\n" + service
	}
	r.writeFile(testnet.AgentConfig, text, "0644")
}

// renew runs "omen-agent renew", checks that its exit code is want, and returns its output.
func (r *runner) renew(want int) string {
	r.Helper()
	output, code := r.run("omen-agent", "renew")
	r.lastRenewOutput = output
	if code != want {
		r.Errorf("omen-agent renew exited with %d, want %d:\n%s", code, want, output)
	}
	return output
}

// servedCertificate returns the DER certificate that the server presents to a modern TLS client, or
// nil if the handshake fails.
func (r *runner) servedCertificate(d deployment) []byte {
	r.Helper()
	timeout := 30 * time.Second
	if !d.usesTLS {
		timeout = 5 * time.Second // a server without TLS may never respond
	}
	ctx, cancel := context.WithTimeout(r.ctx, timeout)
	defer cancel()
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", d.address())
	if err != nil {
		return nil
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(timeout))
	if d.server == "postgresql" {
		response := make([]byte, 1)
		if _, err := conn.Write([]byte{0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f}); err != nil { // PostgreSQL's SSLRequest message
			return nil
		}
		if _, err := conn.Read(response); err != nil || response[0] != 'S' {
			return nil
		}
	}
	client := tls.Client(conn, &tls.Config{InsecureSkipVerify: true, MinVersion: tls.VersionTLS12})
	if client.HandshakeContext(ctx) != nil {
		return nil
	}
	return client.ConnectionState().PeerCertificates[0].Raw
}

// waitForServer waits until the server accepts connections and, if speaksTLS is set, completes a
// handshake.
func (r *runner) waitForServer(d deployment, speaksTLS bool) {
	r.Helper()
	timeout := 3 * time.Minute
	if d.startSpeed == "slow" {
		timeout = 5 * time.Minute
	}
	ctx, cancel := context.WithTimeout(r.ctx, timeout)
	defer cancel()
	err := wait.Poll(ctx, func(ctx context.Context) error {
		if speaksTLS {
			if r.servedCertificate(d) == nil {
				return errors.New("no handshake")
			}
			return nil
		}
		conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", d.address())
		if err == nil {
			conn.Close()
		}
		return err
	})
	if err != nil {
		r.Fatalf("the server does not work: %v\n%s\noutput of renew:\n%s", err, r.serverLog(d), r.lastRenewOutput)
	}
}

// serverLog returns the last lines of the server's log.
func (r *runner) serverLog(d deployment) string {
	r.Helper()
	if r.hasSystemd {
		output, _ := r.run("journalctl", "--no-pager", "-n", "20", "-o", "cat", "-u", d.name())
		return output
	}
	output, _ := r.run("tail", "-n", "20", d.homeDir+"/log")
	return output
}

// wantRolledBack checks that the old certificate and files were restored, and that the output names
// the cause.
func (r *runner) wantRolledBack(d deployment, filesBefore string, oldCert []byte, output string) {
	r.Helper()
	if got := r.servedCertificate(d); !bytes.Equal(got, oldCert) {
		r.Errorf("the old certificate is not served again (any: %t), though %s:\n%s", got != nil, d.incompatibility(), output)
	}
	if got := r.mustShell(filesScript + " list " + d.certDir); got != filesBefore {
		r.Errorf("the old files were not restored; want:\n%s\ngot:\n%s", filesBefore, got)
	}
	if !strings.Contains(output, "RSA") {
		r.Errorf("the cause is not named: %s", output)
	}
}

// wantNewCertificate checks that the server presents the new certificate once it is configured to
// use it. If the server was running before the takeover, it must still be running.
func (r *runner) wantNewCertificate(d deployment, replaced []byte, output string) {
	r.Helper()
	if d.initialState != "stopped" && !r.isRunning(d) {
		r.Errorf("the server does not run any more:\n%s\n%s", output, r.serverLog(d))
	}
	if !d.usesTLS { // follow the instructions that renew printed
		d.usesTLS = true
		if strings.Contains(output, "owner") {
			d.setsOwner = true
			r.writeAgentConfig(d, r.serviceConfig(d))
			output = r.renew(0)
		}
		r.installServer(d)
		r.mustShell(d.startScript())
	}
	if d.initialState == "stopped" && !r.isRunning(d) {
		r.mustShell(d.startScript())
	}
	r.waitForServer(d, true)
	installed := r.installedCertificate(d)
	if installed == nil || bytes.Equal(installed, replaced) || issuerName(installed) == manualIssuer {
		r.Fatalf("no new certificate is installed (issuer %s):\n%s", issuerName(installed), output)
	}
	if got := r.servedCertificate(d); !bytes.Equal(got, installed) {
		r.Errorf("the served certificate (issuer %s) is not the installed one:\n%s", issuerName(got), output)
	}
	if d.dirKind == "acl" {
		r.mustShell(`setpriv --reuid=second --regid=second --clear-groups cat "$1" >/dev/null`, r.serverKeyFile(d))
	}
}

// installedCertificate returns the DER certificate in NAME.crt, or nil if that file does not exist.
// Every certificate set has this file.
func (r *runner) installedCertificate(d deployment) []byte {
	r.Helper()
	block, _ := pem.Decode([]byte(r.mustShell(`[ ! -e "$1" ] || cat "$1"`, d.certDir+"/"+d.name()+".crt")))
	if block == nil {
		return nil
	}
	return block.Bytes
}

func issuerName(raw []byte) string {
	certificate, err := x509.ParseCertificate(raw)
	if err != nil {
		return "(none)"
	}
	return certificate.Issuer.CommonName
}
