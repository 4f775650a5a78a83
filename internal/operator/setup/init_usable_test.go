// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/testutil/baostub"
)

func onlyFor(usage x509.ExtKeyUsage) func(*x509.Certificate) {
	return func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{usage} }
}

func validIn(d time.Duration) func(*x509.Certificate) {
	return func(c *x509.Certificate) { c.NotBefore = time.Now().Add(d) }
}

func allowsNoCA(c *x509.Certificate) { c.MaxPathLenZero = true }

func withSigner(changes ...func(*x509.Certificate)) func(*initFixture) {
	return func(f *initFixture) { f.useSigner(f.root, changes...) }
}

// withParent puts a CA between the root and the fleet's intermediate.
func withParent(changes ...func(*x509.Certificate)) func(*initFixture) {
	return func(f *initFixture) {
		parent := f.newCA("Parent", &f.root, changes...)
		f.useSigner(parent)
		signer := f.issuers["pki_int/signer"]
		signer.Chain = append(signer.Chain, parent.Certificate)
	}
}

func TestInitDetectsUnusableCA(t *testing.T) {
	unknownExtension := func(c *x509.Certificate) {
		c.ExtraExtensions = []pkix.Extension{{Id: asn1.ObjectIdentifier{1, 2, 3}, Critical: true, Value: asn1.NullBytes}}
	}
	parentInOtherMount := func(f *initFixture) {
		parent := f.newCA("Parent", &f.root)
		f.store("other/parent", parent)
		f.useSigner(parent)
	}
	adopted, inUse := initCases{}, initCases{}
	for reason, change := range map[string]func(*initFixture){
		`the CA "Parent" has the path length limit 0`:                  withParent(allowsNoCA),
		`the CA "Root" has the path length limit 0`:                    func(f *initFixture) { f.useRoot(allowsNoCA) },
		`the extended key usage of the CA "Signer" lacks serverAuth`:   withSigner(onlyFor(x509.ExtKeyUsageClientAuth)),
		`the key usage of the CA "Signer" lacks keyCertSign`:           withSigner(func(c *x509.Certificate) { c.KeyUsage = x509.KeyUsageCRLSign }),
		`the CA "Parent" has the unsupported critical extension 1.2.3`: withParent(unknownExtension),
		`the CA "Signer" expired`:                                      withSigner(expired),
		`the CA "Parent" expired`:                                      withParent(expired),
		`the CA "Root" expired`:                                        func(f *initFixture) { f.useRoot(expired) },
		`the CA "Signer" is not valid before`:                          withSigner(validIn(day)),
		"the mount lacks a CA certificate":                             parentInOtherMount,
		"its default issuer has no key":                                func(f *initFixture) { f.issuers["pki_int/signer"].KeyID = "" },
		"its default issuer is revoked":                                func(f *initFixture) { f.isRevoked = true },
		"the usage of its default issuer lacks":                        func(f *initFixture) { f.issuerUsage = "crl-signing" },
	} {
		message := "hosts cannot get certificates from pki_int, because " + reason
		adopted[reason] = initCase{change: change, want: "error: " + message}
		inUse[reason] = initCase{change: change, want: "problem: " + message, unwanted: noSteps}
	}
	t.Run("first run", func(t *testing.T) { adopted.run(t, unmountAuthMethod) })
	t.Run("switch", func(t *testing.T) {
		adopted.run(t, func(f *initFixture) {
			f.document.PKI.Path = "pki_root"
			f.opts.PKI = "pki_int"
		})
	})
	t.Run("in use", func(t *testing.T) { inUse.run(t, func(f *initFixture) { f.Set("pki_int/config/crl", nil) }) })
}

func TestInitAcceptsUsableCA(t *testing.T) {
	cases := initCases{}
	for name, change := range map[string]func(*initFixture){
		"CA between the root and the intermediate": withParent(),
		"only for servers":                         withSigner(onlyFor(x509.ExtKeyUsageServerAuth)),
		"clock is a minute behind":                 withSigner(validIn(time.Minute)),
		"old root of a rotation has expired":       func(f *initFixture) { f.document.PKI.Root = f.newCA("Old", nil, expired).pem() + f.root.pem() },
	} {
		cases[name] = initCase{change: change, want: noSteps, unwanted: "problem"}
	}
	cases.run(t)
}

func TestInitChecksCAAgainstEnrolledHosts(t *testing.T) {
	initCases{
		"CA only for clients":  {change: withSigner(onlyFor(x509.ExtKeyUsageClientAuth)), want: noSteps, unwanted: "problem"},
		"CA only for servers":  {change: withSigner(onlyFor(x509.ExtKeyUsageServerAuth)), want: "lacks clientAuth"},
		"CA for their domain":  {change: withSigner(limitedTo("a.test")), want: noSteps, unwanted: "problem"},
		"CA for other domains": {change: withSigner(limitedTo("b.test")), want: "problem: hosts cannot get certificates from pki_int, because its name constraints exclude web.a.test"},
		"CA excludes a name":   {change: withSigner(func(c *x509.Certificate) { c.ExcludedDNSDomains = []string{"web.a.test"} }), want: "exclude web.a.test"},
	}.run(t, func(f *initFixture) {
		f.Set("auth/tpm/hosts/detailed", baostub.Listing{"web": openbao.Host{}})
		f.Set("pki_int/roles", baostub.Listing{"web.tls-client": nil})
		f.Set("pki_int/roles/web.tls-client", openbao.Fields{"allowed_domains": []string{"web.a.test"}, "client_flag": true})
	})
}

func TestInitAdoptsNoUnusableRoot(t *testing.T) {
	const refuses = "error: hosts cannot get certificates from "
	initCases{
		"new root of the fleet's mount": {want: refuses + "pki_int", change: func(f *initFixture) {
			other := f.newCA("Other", nil, allowsNoCA)
			f.useSigner(other)
			f.opts.PKIRoot = other.pem()
		}},
		"new mount below an expired root": {want: refuses + "pki,", change: func(f *initFixture) {
			f.useRoot(expired)
			f.opts.PKI = "pki"
		}},
		"lost intermediate below an expired root": {want: "problem: ", change: func(f *initFixture) {
			f.useRoot(expired)
			delete(f.issuers, "pki_int/signer")
		}},
		"CA of Keylime's clients": {want: refuses + "pki_keylime_clients", change: func(f *initFixture) {
			f.store("pki_keylime_clients/a", f.newCA("Clients", nil, onlyFor(x509.ExtKeyUsageServerAuth))).Default = true
		}},
		"CA of Keylime's clients is in use": {want: "problem: hosts cannot get certificates from clients", change: func(f *initFixture) {
			ca := f.newCA("Clients", nil, expired)
			f.store("clients/a", ca).Default = true
			f.document.KeylimeClients = &joindoc.Mount{Path: "clients", Root: ca.pem()}
		}},
	}.run(t)
}
