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
	nspawn.ExecIfLauncher()
	os.Exit(m.Run())
}

type testHost struct {
	*nspawn.Fixture
	t *testing.T
}

// mustShell runs a shell script in the container, and returns its output. It fails the test unless
// the script succeeds and prints all substrings.
func (h testHost) mustShell(script string, substrings ...string) string {
	h.t.Helper()
	output, err := h.Run(h.t.Context(), "sh", "-c", script)
	for _, text := range substrings {
		if !strings.Contains(strings.Join(strings.Fields(string(output)), " "), text) {
			err = fmt.Errorf("the output does not contain %q", text)
		}
	}
	if err != nil {
		journal, _ := h.Run(h.t.Context(), "journalctl", "-o", "cat", "-u", "omen-agent")
		h.t.Fatalf("%s: %v\n%s\n%s", script, err, output, journal)
	}
	return string(output)
}

// waitForShell runs a shell script repeatedly until it succeeds.
func (h testHost) waitForShell(script string) {
	h.t.Helper()
	ctx, cancel := context.WithTimeout(h.t.Context(), 5*time.Minute)
	defer cancel()
	_ = wait.Poll(ctx, func(context.Context) error {
		_, err := h.Run(ctx, "sh", "-c", script)
		return err
	}) // the error is ignored, because mustShell reports it in more detail
	h.mustShell(script)
}

// snapshotStore lists the files, symlinks, modes and hashes in the trust store, and the aliases in
// Java's keystore.
func (h testHost) snapshotStore() string {
	h.t.Helper()
	return h.mustShell(`cd /; set -- etc/ssl/certs usr/local/share/ca-certificates etc/ca-certificates.conf
		find "$@" -printf '%p %y %m %u %l\n' | sort; find "$@" -type f ! -name cacerts -exec sha256sum {} + | sort; ` + listJavaAliasesCommand)
}

// listJavaAliasesCommand is a command that lists the aliases in Java's keystore. The keystore cannot be
// compared by hash, because every update rewrites it.
const listJavaAliasesCommand = "keytool -list -cacerts -storepass changeit | grep trustedCertEntry | cut -d, -f1 | sort"

const baseConfig = `[openbao]
addresses = ["https://old.example.test"]
ca_file = "/etc/omen-agent/openbao.pem"
role = "hosts"
[pki]
anchor = "/etc/omen-agent/root.pem"
`

func trustConfig(profile string) string {
	return "[[certificate]]\nname = \"trust\"\nprofile = \"" + profile + "\"\n"
}

// clientCertConfig is a certificate table that keeps agent.toml valid after the trust profile is
// removed.
const clientCertConfig = "[[certificate]]\nname = \"a\"\nprofile = \"general\"\nusage = \"client\"\ncommon_name = \"a.example.test\"\n[certificate.files]\nfolder = \"/etc/a\"\n"

type certAndKey struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

func (c certAndKey) String() string {
	return string(issuer.EncodeCertificates([]*x509.Certificate{c.cert}))
}

// issue signs template with parent. It generates a key if key is nil, and self-signs if parent is
// the zero value.
func (h testHost) issue(template *x509.Certificate, key *ecdsa.PrivateKey, parent certAndKey) certAndKey {
	h.t.Helper()
	var err error
	if key == nil {
		key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		must.OK(h.t, err)
		template.NotBefore = time.Now().Add(-time.Hour)
		template.NotAfter = time.Now().AddDate(10, 0, 0)
	}
	if parent.key == nil {
		parent = certAndKey{template, key}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent.cert, key.Public(), parent.key)
	must.OK(h.t, err)
	cert, err := x509.ParseCertificate(der)
	must.OK(h.t, err)
	return certAndKey{cert, key}
}

// addSite creates a root CA that is constrained to domains, and configures nginx to serve
// NAME.example.test with a certificate from that CA.
func (h testHost) addSite(name string, domains ...string) certAndKey {
	h.t.Helper()
	root := h.issue(&x509.Certificate{
		Subject: pkix.Name{CommonName: name + " root"}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign, PermittedDNSDomains: domains,
	}, nil, certAndKey{})
	leaf := h.issue(&x509.Certificate{Subject: pkix.Name{CommonName: name + ".example.test"}, DNSNames: []string{name + ".example.test"}}, nil, root)
	key, err := x509.MarshalPKCS8PrivateKey(leaf.key)
	must.OK(h.t, err)
	h.WriteFile("/srv/"+name+".pem", leaf.String()+string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})))
	h.WriteFile("/etc/nginx/conf.d/"+name+".conf", fmt.Sprintf(
		"server { listen 127.0.0.1:443 ssl; server_name %[1]s.example.test; root /srv/www; ssl_certificate /srv/%[1]s.pem; ssl_certificate_key /srv/%[1]s.pem; }\n", name))
	return root
}

func curlAcceptsScript(site string) string { return "curl -sS https://" + site + ".example.test/" }

func curlRejectsScript(site string) string { return curlAcceptsScript(site) + "; test $? = 60" }

func newTestHost(t *testing.T) testHost {
	t.Helper()
	module := must.Get(filepath.Abs("../.."))(t)
	h := testHost{nspawn.NewFixture(t.Context(), t, module, &nspawn.Container{Archive: "debian-java.tar", ReadOnlyBinds: []string{
		module + "/bin/omen-agent:/usr/bin/omen-agent", module + "/dist/systemd/omen-agent.service:/etc/systemd/system/omen-agent.service",
	}}), t}
	h.WriteFile("/etc/hosts", "127.0.0.1 localhost old.example.test new.example.test any.example.test\n")
	h.WriteFile("/srv/www/index.html", "")
	return h
}

// TestTrustStoreLifecycle needs no OpenBao. A host that only installs roots
// fetches nothing but the CA chain, so nginx serves that chain.
func TestTrustStoreLifecycle(t *testing.T) {
	runtime.LockOSThread() // the container is killed when this thread exits
	h := newTestHost(t)
	const (
		chain      = "/srv/www/v1/pki_int/ca_chain"
		configFile = "/etc/omen-agent/agent.toml"
		anchor     = "/etc/omen-agent/root.pem"
	)
	old := h.addSite("old", "example.test")
	next := h.addSite("new", "example.test")
	unconstrained := h.addSite("any")
	for _, path := range []string{chain, anchor, "/etc/omen-agent/openbao.pem"} {
		h.WriteFile(path, old.String())
	}
	h.WriteFile(configFile, baseConfig+trustConfig("trust"))
	must.OK(h.t, h.Boot(context.WithoutCancel(t.Context())))
	before := h.snapshotStore()
	wantStoreUnchanged := func(after string) {
		t.Helper()
		if diff := cmp.Diff(before, h.snapshotStore()); diff != "" {
			t.Fatalf("after %s:\n%s", after, diff)
		}
	}
	h.waitForShell(curlRejectsScript("old"))

	h.mustShell("omen-agent renew && " + curlAcceptsScript("old") + " && " + listJavaAliasesCommand + " | grep omen- && " + curlRejectsScript("new"))
	h.mustShell("omen-agent status", "old root in the system trust store valid for example.test")
	h.mustShell("omen-agent verify", "old root")
	h.mustShell("omen-agent doctor --all; true", "the system's trust store has the root old root")
	h.mustShell("echo >/etc/ssl/certs/ca-certificates.crt; ! omen-agent verify", "hint: /usr/sbin/update-ca-certificates")
	h.mustShell("/usr/sbin/update-ca-certificates && omen-agent verify")
	h.mustShell("rm /usr/local/share/ca-certificates/omen-*; omen-agent status; true", "does not have the roots that agent.toml specifies; omen-agent renew")
	h.mustShell("omen-agent renew && omen-agent verify")
	h.mustShell("! omen-agent forget", "still has roots", "Uninstall omen-agent from a host")
	h.mustShell("omen-agent uninstall", "removed")
	wantStoreUnchanged("uninstall")

	cross := *next.cert
	cross.SerialNumber = issuer.CrossSerial(next.cert)
	h.WriteFile(chain, old.String()+next.String()+h.issue(&cross, next.key, old).String())
	h.mustShell("rm /var/lib/omen-agent/state/status.json && systemctl start omen-agent") // force a first renewal from within the sandbox
	h.waitForShell(curlAcceptsScript("new") + " && " + curlAcceptsScript("old") + " && omen-agent verify")
	h.mustShell("journalctl -o cat -u omen-agent", "has signed as its successor")
	h.WriteFile(chain, next.String())
	h.mustShell("omen-agent renew && " + curlAcceptsScript("new") + " && " + curlRejectsScript("old") + " && test $(" + listJavaAliasesCommand + " | grep -c omen-) = 1")

	h.WriteFile(configFile, baseConfig+clientCertConfig)
	h.mustShell("systemctl reload omen-agent")
	h.waitForShell("test ! -e /var/lib/omen-agent/state/system-store")
	wantStoreUnchanged("removing the profile from agent.toml")
	h.mustShell("systemctl stop omen-agent")

	h.WriteFile(anchor, unconstrained.String())
	h.WriteFile(configFile, baseConfig+trustConfig("trust"))
	h.mustShell("! omen-agent renew", "can then pose as any website", "trust-any-name")
	wantStoreUnchanged("rejecting an unconstrained root")
	h.WriteFile(configFile, baseConfig+trustConfig("trust-any-name"))
	h.mustShell("omen-agent renew && " + curlAcceptsScript("any"))
	h.mustShell("rm "+configFile+" && omen-agent detach", "omen-agent: removed /usr/local/share/ca-certificates/omen-", "from the system trust store")
	wantStoreUnchanged("omen-agent detach")
}
