// SPDX-License-Identifier: Apache-2.0

//go:build long

package truststore

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nspawn"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/issuer"
)

func TestMain(m *testing.M) {
	nspawn.Become()
	os.Exit(m.Run())
}

type machine struct {
	*nspawn.Fixture
	t *testing.T
}

// says wants a line of the shell to succeed, and to print these texts.
func (m machine) says(line string, texts ...string) string {
	m.t.Helper()
	said, err := m.Run(m.t.Context(), "sh", "-c", line)
	for _, text := range texts {
		if !strings.Contains(strings.Join(strings.Fields(string(said)), " "), text) {
			err = fmt.Errorf("no %q", text)
		}
	}
	if err != nil {
		journal, _ := m.Run(m.t.Context(), "journalctl", "-o", "cat", "-u", "omen-agent")
		m.t.Fatalf("%s: %v\n%s\n%s", line, err, said, journal)
	}
	return string(said)
}

// awaits runs a line until it succeeds.
func (m machine) awaits(line string) {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), 5*time.Minute)
	defer cancel()
	_ = wait.Poll(ctx, func(context.Context) error { _, err := m.Run(ctx, "sh", "-c", line); return err }) // says tells more
	m.says(line)
}

// store lists every file, link and mode of the trust store, and Java's keystore.
func (m machine) store() string {
	m.t.Helper()
	return m.says(`cd /; set -- etc/ssl/certs usr/local/share/ca-certificates etc/ca-certificates.conf
		find "$@" -printf '%p %y %m %u %l\n' | sort; find "$@" -type f ! -name cacerts -exec sha256sum {} + | sort; ` + java)
}

// java lists the names in Java's keystore, which is written anew at each change.
const java = "keytool -list -cacerts -storepass changeit | grep trustedCertEntry | cut -d, -f1 | sort"

const configuration = `[openbao]
addresses = ["https://old.example.test"]
ca_file = "/etc/omen-agent/openbao.pem"
role = "hosts"
[pki]
anchor = "/etc/omen-agent/root.pem"
`

func table(profile string) string {
	return "[[certificate]]\nname = \"trust\"\nprofile = \"" + profile + "\"\n"
}

// client is a certificate that keeps agent.toml valid without the word.
const client = "[[certificate]]\nname = \"a\"\nprofile = \"general\"\nusage = \"client\"\ncommon_name = \"a.example.test\"\n[certificate.files]\nfolder = \"/etc/a\"\n"

type authority struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

func (a authority) String() string {
	return string(issuer.EncodeCertificates([]*x509.Certificate{a.cert}))
}

// issue signs a template. A nil key is a new one, and an empty parent makes a root.
func (m machine) issue(template *x509.Certificate, key *ecdsa.PrivateKey, parent authority) authority {
	m.t.Helper()
	var err error
	if key == nil {
		key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		must.OK(m.t, err)
		template.NotBefore, template.NotAfter = time.Now().Add(-time.Hour), time.Now().AddDate(10, 0, 0)
	}
	if parent.key == nil {
		parent = authority{template, key}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent.cert, key.Public(), parent.key)
	must.OK(m.t, err)
	cert, err := x509.ParseCertificate(der)
	must.OK(m.t, err)
	return authority{cert, key}
}

// site makes a root, and has nginx serve name.example.test with a certificate of it.
func (m machine) site(name string, domains ...string) authority {
	m.t.Helper()
	root := m.issue(&x509.Certificate{
		Subject: pkix.Name{CommonName: name + " root"}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign, PermittedDNSDomains: domains,
	}, nil, authority{})
	leaf := m.issue(&x509.Certificate{Subject: pkix.Name{CommonName: name + ".example.test"}, DNSNames: []string{name + ".example.test"}}, nil, root)
	key, err := x509.MarshalPKCS8PrivateKey(leaf.key)
	must.OK(m.t, err)
	m.WriteFile("/srv/"+name+".pem", leaf.String()+string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})))
	m.WriteFile("/etc/nginx/conf.d/"+name+".conf", fmt.Sprintf(
		"server { listen 127.0.0.1:443 ssl; server_name %[1]s.example.test; root /srv/www; ssl_certificate /srv/%[1]s.pem; ssl_certificate_key /srv/%[1]s.pem; }\n", name))
	return root
}

func curl(site string) string { return "curl -sS https://" + site + ".example.test/" }

func refuses(site string) string { return curl(site) + "; test $? = 60" }

func newMachine(t *testing.T) machine {
	t.Helper()
	module := must.Get(filepath.Abs("../.."))(t)
	m := machine{nspawn.NewFixture(t.Context(), t, module, &nspawn.Container{Archive: "debian-java.tar", Binds: []string{
		module + "/bin/omen-agent:/usr/bin/omen-agent", module + "/dist/systemd/omen-agent.service:/etc/systemd/system/omen-agent.service",
	}}), t}
	m.WriteFile("/etc/hosts", "127.0.0.1 localhost old.example.test new.example.test any.example.test\n")
	m.WriteFile("/srv/www/index.html", "")
	return m
}

// TestTrustStore has nginx show the chain that OpenBao would: a host that only has roots needs no more.
func TestTrustStore(t *testing.T) {
	runtime.LockOSThread() // the container ends with it
	m := newMachine(t)
	const chain, toml, anchor = "/srv/www/v1/pki_int/ca_chain", "/etc/omen-agent/agent.toml", "/etc/omen-agent/root.pem"
	old, next, unlimited := m.site("old", "example.test"), m.site("new", "example.test"), m.site("any")
	for _, path := range []string{chain, anchor, "/etc/omen-agent/openbao.pem"} {
		m.WriteFile(path, old.String())
	}
	m.WriteFile(toml, configuration+table("trust"))
	must.OK(m.t, m.Boot(context.WithoutCancel(t.Context())))
	before := m.store()
	asBefore := func(after string) {
		t.Helper()
		if diff := cmp.Diff(before, m.store()); diff != "" {
			t.Fatalf("after %s:\n%s", after, diff)
		}
	}
	m.awaits(refuses("old"))

	m.says("omen-agent renew && " + curl("old") + " && " + java + " | grep omen- && " + refuses("new"))
	m.says("omen-agent status", "old root in the system trust store for example.test")
	m.says("omen-agent verify", "old root")
	m.says("omen-agent doctor --all; true", "the system's trust store has the root old root")
	m.says("echo >/etc/ssl/certs/ca-certificates.crt; ! omen-agent verify", "hint: /usr/sbin/update-ca-certificates")
	m.says("/usr/sbin/update-ca-certificates && omen-agent verify")
	m.says("rm /usr/local/share/ca-certificates/omen-*; omen-agent status; true", "does not have the roots that agent.toml asks for; omen-agent renew")
	m.says("omen-agent renew && omen-agent verify")
	m.says("! omen-agent forget", "omen-agent uninstall")
	m.says("omen-agent uninstall", "removed")
	asBefore("uninstall")

	cross := *next.cert
	cross.SerialNumber = issuer.CrossSerial(next.cert)
	m.WriteFile(chain, old.String()+next.String()+m.issue(&cross, next.key, old).String())
	m.says("rm /var/lib/omen-agent/state/status.json && systemctl start omen-agent") // its first renewal, in the sandbox
	m.awaits(curl("new") + " && " + curl("old") + " && omen-agent verify")
	m.says("journalctl -o cat -u omen-agent", "has named a successor")
	m.WriteFile(chain, next.String())
	m.says("omen-agent renew && " + curl("new") + " && " + refuses("old") + " && test $(" + java + " | grep -c omen-) = 1")

	m.WriteFile(toml, configuration+client)
	m.says("systemctl reload omen-agent")
	m.awaits("test ! -e /var/lib/omen-agent/state/system-store")
	asBefore("agent.toml has lost the word")
	m.says("systemctl stop omen-agent")

	m.WriteFile(anchor, unlimited.String())
	m.WriteFile(toml, configuration+table("trust"))
	m.says("! omen-agent renew", "can then pose as any website", "omen ca replace --domain NAME", "trust-any-name")
	asBefore("a refusal")
	m.WriteFile(toml, configuration+table("trust-any-name"))
	m.says("omen-agent renew && " + curl("any"))
	m.says("rm "+toml+" && omen-agent detach", "is removed from the system's trust store")
	asBefore("the removal of the package")
}
