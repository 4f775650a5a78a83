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
	byHand       = "By hand"
	byHandIssuer = byHand + " intermediate"
)

func (s setting) name() string { return fmt.Sprintf("takeover-%d", s.port) }

// start is the script that starts the server, or starts it again.
func (s setting) start() string { return "/usr/local/bin/start-" + s.name() }

func (s setting) address() string { return fmt.Sprintf("127.0.0.1:%d", s.port) }

// newSetting names the files as agent.toml and the server's configuration have them.
func newSetting(s situation, port int) setting {
	at := setting{situation: s, port: port, tls: s.before != "plain"}
	at.home = "/var/lib/" + at.name()
	at.owned = s.before == "ours" && s.account != "root"
	return at.below("/etc")
}

// below has the folder of the certificate there.
func (s setting) below(above string) setting {
	s.folder = above + "/" + s.name()
	s.certificate, s.key, s.combined = s.folder+"/"+s.name()+".crt", s.folder+"/"+s.name()+".key", s.folder+"/web.pem"
	if s.before == "agent" {
		s.certificate, s.key = s.folder+"/fullchain.pem", s.folder+"/privkey.pem"
	}
	return s
}

// play sets a situation up, has omen-agent renew, and judges by the rule.
func (p *player) play(s setting) {
	p.Helper()
	p.must(`install -d -o "$1" "$2"`, s.serve().account, s.home)
	p.layFolder(s)
	if s.before == "ours" {
		p.configure(s, "")
		if p.renew(0); p.Failed() {
			p.FailNow()
		}
	} else if s.tls {
		p.layByHand(s)
	}
	if s.place == "acl" {
		p.must(filesScript+` grant second "$1"`, p.keyFile(s))
	}
	p.install(s)
	if s.before != "stopped" {
		p.must(s.start())
		p.await(s, s.tls)
	}
	p.configure(s, p.service(s))
	before, old := p.must(filesScript+" look "+s.folder), p.served(s)
	if s.cannot() != "" {
		said := p.renew(8)
		p.wantOld(s, before, old, said)
		return
	}
	replaced := p.installed(s)
	said := p.renew(0)
	p.wantNew(s, replaced, said)
}

// keyFile is the file from which the server reads its key.
func (p *player) keyFile(s setting) string {
	if s.server == "haproxy" {
		return s.combined
	}
	return s.key
}

// layFolder makes the folder of the certificate, where people have one.
func (p *player) layFolder(s setting) {
	p.Helper()
	elsewhere := "/var/lib/certificates-" + s.name()
	p.must(map[string]string{
		"folder": `mkdir "$1"`, "acl": `mkdir "$1"`,
		"setgid": `install -d -m 2755 -g "$(id -gn "$3")" "$1"`,
		"link":   `mkdir "$2" && ln -s "$2" "$1"`,
		"mount":  `mkdir "$1" && mount -t tmpfs -o mode=0755 none "$1"`,
	}[s.place], s.folder, elsewhere, s.serve().account)
}

// layByHand writes the certificate that the server has had so far.
func (p *player) layByHand(s setting) {
	p.Helper()
	want := testca.Want{Name: commonName, Usages: testca.Server()}
	if s.before != "ec" && s.before != "agent" {
		want.Key = testca.RSA(p)
	}
	chain, key := testca.New(p, byHand).Issue(p, want)
	if s.server == "haproxy" {
		p.write(s.combined, string(key)+string(chain), "0644")
	} else {
		p.write(s.certificate, string(chain), "0644")
		p.write(s.key, string(key), "0600")
	}
	p.must(map[string]string{
		"root":    `chmod 0600 "$1"`,
		"account": `chown "$2:" "$1" && chmod 0600 "$1"`,
		"group":   `chown "root:$(id -gn "$2")" "$1" && chmod 0640 "$1"`,
	}[s.owner], p.keyFile(s), s.serve().account)
}

// configure writes agent.toml, with a table for the service unless that is "".
func (p *player) configure(s setting, service string) {
	p.Helper()
	text := p.head + fmt.Sprintf("\n[[certificate]]\nname = %q\nprofile = \"general\"\nusage = \"server\"\ncommon_name = %q\nkey = %q\n[certificate.files]\nfolder = %q\n",
		s.name(), commonName, s.situation.key, s.folder)
	if s.before == "agent" {
		text += "certificate = \"fullchain.pem\"\nkey = \"privkey.pem\"\n"
	}
	if s.owned {
		text += fmt.Sprintf("owner = %q\n", s.serve().account)
	}
	if s.server == "haproxy" {
		text += "combined = \"web.pem\"\n"
	}
	if service != "" {
		text += "[certificate.service]\n" + service
	}
	p.write(testnet.AgentConfig, text, "0644")
}

// renew has omen-agent renew, which ends with this exit code.
func (p *player) renew(want int) string {
	p.Helper()
	said, code := p.run("omen-agent", "renew")
	p.said = said
	if code != want {
		p.Errorf("omen-agent renew ended with %d, not %d:\n%s", code, want, said)
	}
	return said
}

// served is the certificate that a server presents to a client of today; nil for none.
func (p *player) served(s setting) []byte {
	p.Helper()
	ctx, cancel := context.WithTimeout(p.ctx, 5*time.Second)
	defer cancel()
	connection, err := (&net.Dialer{}).DialContext(ctx, "tcp", s.address())
	if err != nil {
		return nil
	}
	defer connection.Close()
	_ = connection.SetDeadline(time.Now().Add(5 * time.Second)) // a server without TLS may say nothing
	if s.server == "postgresql" {
		answer := make([]byte, 1)
		if _, err := connection.Write([]byte{0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f}); err != nil { // SSLRequest
			return nil
		}
		if _, err := connection.Read(answer); err != nil || answer[0] != 'S' {
			return nil
		}
	}
	client := tls.Client(connection, &tls.Config{InsecureSkipVerify: true, MinVersion: tls.VersionTLS12})
	if client.HandshakeContext(ctx) != nil {
		return nil
	}
	return client.ConnectionState().PeerCertificates[0].Raw
}

// await waits until a server that was started listens, and presents a certificate where it
// speaks TLS.
func (p *player) await(s setting, speaksTLS bool) {
	p.Helper()
	patience := time.Minute
	if s.pace == "slow" {
		patience = 4 * time.Minute
	}
	ctx, cancel := context.WithTimeout(p.ctx, patience)
	defer cancel()
	err := wait.Poll(ctx, func(ctx context.Context) error {
		if speaksTLS {
			if p.served(s) == nil {
				return errors.New("no handshake")
			}
			return nil
		}
		connection, err := (&net.Dialer{}).DialContext(ctx, "tcp", s.address())
		if err == nil {
			connection.Close()
		}
		return err
	})
	if err != nil {
		p.Fatalf("the server does not work: %v\n%s\nrenew said:\n%s", err, p.words(s), p.said)
	}
}

// words is what a server says of itself.
func (p *player) words(s setting) string {
	p.Helper()
	if p.systemd {
		said, _ := p.run("journalctl", "--no-pager", "-n", "20", "-o", "cat", "-u", s.name())
		return said
	}
	said, _ := p.run("tail", "-n", "20", s.home+"/log")
	return said
}

// wantOld: the server cannot use our certificate, so everything is as it was.
func (p *player) wantOld(s setting, before string, old []byte, said string) {
	p.Helper()
	if now := p.served(s); !bytes.Equal(now, old) {
		p.Errorf("the old certificate is not served again (any: %t), though %s:\n%s", now != nil, s.cannot(), said)
	}
	if now := p.must(filesScript + " look " + s.folder); now != before {
		p.Errorf("the old files are not back:\n%s\nnow:\n%s", before, now)
	}
	if !strings.Contains(said, "RSA") {
		p.Errorf("the cause is not named: %s", said)
	}
}

// wantNew: what ran runs, and serves the new certificate, at the latest when its
// configuration names it.
func (p *player) wantNew(s setting, replaced []byte, said string) {
	p.Helper()
	if s.before != "stopped" && !p.runs(s) {
		p.Errorf("the server does not run any more:\n%s\n%s", said, p.words(s))
	}
	if !s.tls { // what renew says to do
		s.tls = true
		if strings.Contains(said, "owner") {
			s.owned = true
			p.configure(s, p.service(s))
			said = p.renew(0)
		}
		p.install(s)
		p.must(s.start())
	}
	if s.before == "stopped" && !p.runs(s) {
		p.must(s.start())
	}
	p.await(s, true)
	installed := p.installed(s)
	if installed == nil || bytes.Equal(installed, replaced) || issuer(installed) == byHandIssuer {
		p.Fatalf("no new certificate is installed (by %s):\n%s", issuer(installed), said)
	}
	if now := p.served(s); !bytes.Equal(now, installed) {
		p.Errorf("another certificate is served than is installed (by %s):\n%s", issuer(now), said)
	}
	if s.place == "acl" {
		p.must(`setpriv --reuid=second --regid=second --clear-groups cat "$1" >/dev/null`, p.keyFile(s))
	}
}

// installed returns the certificate in the file that every set has; nil for none.
func (p *player) installed(s setting) []byte {
	p.Helper()
	block, _ := pem.Decode([]byte(p.must(`[ ! -e "$1" ] || cat "$1"`, s.folder+"/"+s.name()+".crt")))
	if block == nil {
		return nil
	}
	return block.Bytes
}

func issuer(raw []byte) string {
	certificate, err := x509.ParseCertificate(raw)
	if err != nil {
		return "nobody"
	}
	return certificate.Issuer.CommonName
}
