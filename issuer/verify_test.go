// SPDX-License-Identifier: Apache-2.0

package issuer

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/asn1"
	"encoding/pem"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/util/termsafe"
)

// TestVerifyAcceptsValidReplies covers the variations in replies from a well-behaved server.
func TestVerifyAcceptsValidReplies(t *testing.T) {
	tests := map[string]func(t *testing.T, f *fixture){
		"as asked": func(*testing.T, *fixture) {},
		"client": func(_ *testing.T, f *fixture) {
			f.request.Usage = ClientAuth
			f.leaf.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
		},
		"SPIFFE ID": func(t *testing.T, f *fixture) { f.addSPIFFEID(t, "spiffe://example.org/keylime/verifier") },
		"root not sent": func(_ *testing.T, f *fixture) {
			f.reply = func(leaf string, f *fixture) Reply {
				return Reply{Certificate: leaf, CAChain: []string{pemText(f.intermediate.cert)}}
			}
		},
		"issuing_ca alone": func(_ *testing.T, f *fixture) {
			f.reply = func(leaf string, f *fixture) Reply {
				return Reply{Certificate: leaf, IssuingCA: pemText(f.intermediate.cert)}
			}
		},
		"final newlines": func(_ *testing.T, f *fixture) {
			f.reply = func(leaf string, f *fixture) Reply {
				return Reply{Certificate: leaf + "\n", IssuingCA: pemText(f.intermediate.cert) + "\n"}
			}
		},
		"organisation added by the role": func(_ *testing.T, f *fixture) {
			f.leaf.Subject.Organization = []string{"Example"}
			f.leaf.Subject.Country = []string{"DE"}
		},
		"the slack of the lifetime": func(_ *testing.T, f *fixture) { f.leaf.NotBefore = now.Add(-lifetimeSlack) },
		"shorter than asked":        func(_ *testing.T, f *fixture) { f.leaf.NotAfter = now.Add(time.Hour) },
		"issued by the root":        func(_ *testing.T, f *fixture) { f.issuer = f.root },
		"another root sent": mutateReply(func(r *Reply, _ *fixture) {
			r.CAChain = append(r.CAChain, pemText(newTestCA(t, caTemplate("Next"), nil).cert))
		}),
		"root sent with other dates": mutateReply(func(r *Reply, f *fixture) {
			reissued := caTemplate("Root")
			reissued.NotAfter = now.AddDate(9, 0, 0)
			self := &testCA{cert: reissued, key: f.root.key}
			r.CAChain[1] = pemText(self.issue(t, reissued, f.root.key.Public()))
		}),
		"new root signed by the pinned one, and itself": func(t *testing.T, f *fixture) {
			next := newTestCA(t, caTemplate("Next"), nil)
			crossCert := f.root.issue(t, caTemplate("Next"), next.key.Public())
			f.intermediate = newTestCA(t, caTemplate("Intermediate 2"), next)
			f.issuer = f.intermediate
			f.reply = func(leaf string, f *fixture) Reply {
				return Reply{Certificate: leaf, IssuingCA: pemText(f.intermediate.cert), CAChain: []string{pemText(f.intermediate.cert), pemText(next.cert), pemText(crossCert)}}
			}
		},
	}
	for name, mutate := range tests {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			mutate(t, f)
			got, err := f.verify(t)
			if err != nil {
				t.Fatal(err)
			}
			checkIssuedFiles(t, f, got)
		})
	}
}

// checkIssuedFiles loads and verifies the issued files as a service would.
func checkIssuedFiles(t *testing.T, f *fixture, got *Issued) {
	t.Helper()
	key, err := f.key.PEM()
	if err != nil {
		t.Fatal(err)
	}
	pair, err := tls.X509KeyPair(got.ChainPEM, key.Reveal())
	if err != nil {
		t.Fatalf("load pair: %v", err)
	}
	for _, file := range [][]byte{got.ChainPEM, got.CAPEM} {
		if !bytes.HasSuffix(file, []byte("-----END CERTIFICATE-----\n")) || bytes.Contains(file, []byte("----------")) {
			t.Errorf("blocks do not end in a newline each:\n%s", file)
		}
	}
	cas := decodeCertificates(t, got.CAPEM)
	intermediateCount := len(cas) - len(f.anchors)
	if roots := cas[intermediateCount:]; !slices.EqualFunc(roots, f.anchors, (*x509.Certificate).Equal) {
		t.Errorf("CA bundle ends in %q, not in every root", roots[0].Subject)
	}
	if want := intermediateCount + 1; len(pair.Certificate) != want {
		t.Errorf("chain of %d certificates beside %d CAs", len(pair.Certificate), len(cas))
	}
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(got.CAPEM)
	usage := f.request.Usage.extKeyUsages()
	if _, err := got.Leaf.Verify(x509.VerifyOptions{Roots: pool, CurrentTime: now, KeyUsages: usage}); err != nil {
		t.Errorf("verify under the bundle: %v", err)
	}
	if !got.NotAfter.Equal(f.leaf.NotAfter) {
		t.Errorf("NotAfter %s, want %s", got.NotAfter, f.leaf.NotAfter)
	}
}

func decodeCertificates(t *testing.T, text []byte) []*x509.Certificate {
	t.Helper()
	var certs []*x509.Certificate
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			t.Fatal(err)
		}
		certs = append(certs, cert)
	}
	return certs
}

func TestNotAfterIsEarliestExpiryInChain(t *testing.T) {
	f := newFixture(t)
	end := now.Add(time.Hour)
	f.replaceIntermediate(t, func(c *x509.Certificate) { c.NotAfter = end })
	got, err := f.verify(t)
	if err != nil {
		t.Fatal(err)
	}
	if !got.NotAfter.Equal(end) || !got.RenewAt().Before(end) {
		t.Errorf("NotAfter %s, RenewAt %s; the intermediate ends at %s", got.NotAfter, got.RenewAt(), end)
	}
}

// A rejectionCase mutates one aspect of a valid fixture, and names the rule that Verify must then
// report.
type rejectionCase struct {
	name     string
	wantRule Rule
	mutate   func(t *testing.T, f *fixture)
}

func runRejectionCases(t *testing.T, tests []rejectionCase) {
	t.Helper()
	for _, tc := range tests {
		t.Run(tc.name, func(t *testing.T) {
			f := newFixture(t)
			tc.mutate(t, f)
			issued, err := f.verify(t)
			var verifyErr *VerificationError
			if !errors.As(err, &verifyErr) || verifyErr.Rule != tc.wantRule {
				t.Fatalf("error %v, want rule %s", err, tc.wantRule)
			}
			if issued != nil {
				t.Error("a refused reply came with a result")
			}
		})
	}
}

// mutateReply returns a fixture mutation that modifies the finished reply.
func mutateReply(mutate func(r *Reply, f *fixture)) func(*testing.T, *fixture) {
	return func(_ *testing.T, f *fixture) {
		good := f.reply
		f.reply = func(leaf string, f *fixture) Reply {
			r := good(leaf, f)
			mutate(&r, f)
			return r
		}
	}
}

// mutateLeaf returns a fixture mutation that modifies the leaf template before it is signed.
func mutateLeaf(mutate func(c *x509.Certificate)) func(*testing.T, *fixture) {
	return func(_ *testing.T, f *fixture) { mutate(f.leaf) }
}

func TestVerifyRejectsMalformedReply(t *testing.T) {
	key := "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----"
	runRejectionCases(t, []rejectionCase{
		{"long certificate", RuleSize, mutateReply(func(r *Reply, _ *fixture) { r.Certificate += strings.Repeat("\n", 16<<10) })},
		{"long CA", RuleSize, mutateReply(func(r *Reply, _ *fixture) { r.CAChain[0] += strings.Repeat("\n", 16<<10) })},
		{"long chain", RuleSize, mutateReply(func(r *Reply, f *fixture) {
			for range 9 {
				r.CAChain = append(r.CAChain, pemText(f.intermediate.cert))
			}
		})},
		{"empty", RuleSyntax, mutateReply(func(r *Reply, _ *fixture) { r.Certificate = "" })},
		{"empty CA", RuleSyntax, mutateReply(func(r *Reply, _ *fixture) { r.CAChain[1] = "" })},
		{"two certificates", RuleSyntax, mutateReply(func(r *Reply, f *fixture) { r.Certificate += "\n" + pemText(f.intermediate.cert) })},
		{"two CAs in one", RuleSyntax, mutateReply(func(r *Reply, f *fixture) { r.IssuingCA += "\n" + pemText(f.root.cert) })},
		{"certificate and key", RuleSyntax, mutateReply(func(r *Reply, _ *fixture) { r.Certificate += "\n" + key })},
		{"key", RuleSyntax, mutateReply(func(r *Reply, _ *fixture) { r.Certificate = key })},
		{"text before", RuleSyntax, mutateReply(func(r *Reply, _ *fixture) { r.Certificate = "x\n" + r.Certificate })},
		{"text after", RuleSyntax, mutateReply(func(r *Reply, _ *fixture) { r.Certificate += "\nx" })},
		{"headers", RuleSyntax, mutateReply(func(r *Reply, _ *fixture) {
			r.Certificate = strings.Replace(r.Certificate, "-----\n", "-----\nProc-Type: 4,ENCRYPTED\n\n", 1)
		})},
		{"unreadable block before", RuleSyntax, mutateReply(func(r *Reply, _ *fixture) {
			r.Certificate = "-----BEGIN CERTIFICATE-----\n!\n-----END CERTIFICATE-----\n" + r.Certificate
		})},
		{"not a certificate", RuleSyntax, mutateReply(func(r *Reply, _ *fixture) {
			r.Certificate = "-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----"
		})},
		{"another key", RuleKey, func(t *testing.T, f *fixture) { f.public = newTestKey(t).Public() }},
	})
}

func TestVerifyRejectsInvalidDates(t *testing.T) {
	runRejectionCases(t, []rejectionCase{
		{"starts in three minutes", RuleValidity, mutateLeaf(func(c *x509.Certificate) { c.NotBefore = now.Add(3 * time.Minute) })},
		{"starts in two days", RuleValidity, mutateLeaf(func(c *x509.Certificate) {
			c.NotBefore = now.Add(48 * time.Hour)
			c.NotAfter = now.Add(72 * time.Hour)
		})},
		{"over", RuleValidity, mutateLeaf(func(c *x509.Certificate) { c.NotAfter = now.Add(-time.Second) })},
		{"half a minute left", RuleValidity, mutateLeaf(func(c *x509.Certificate) { c.NotAfter = now.Add(30 * time.Second) })},
		{"longer than asked", RuleValidity, mutateLeaf(func(c *x509.Certificate) { c.NotAfter = now.Add(24*time.Hour + 5*time.Minute) })},
		{"backdated", RuleValidity, mutateLeaf(func(c *x509.Certificate) { c.NotBefore = now.Add(-6 * time.Minute) })},
	})
}

func TestVerifyRejectsInvalidChain(t *testing.T) {
	runRejectionCases(t, []rejectionCase{
		{"nothing pinned", RuleAnchor, func(_ *testing.T, f *fixture) { f.anchors = nil }},
		{"intermediate pinned", RuleAnchor, func(_ *testing.T, f *fixture) { f.anchors = []*x509.Certificate{f.intermediate.cert} }},
		{"another root sent, which issued", RuleAnchor, func(t *testing.T, f *fixture) {
			attackerCA := newTestCA(t, caTemplate("Evil"), nil)
			f.issuer = attackerCA
			f.reply = func(leaf string, _ *fixture) Reply {
				return Reply{Certificate: leaf, CAChain: []string{pemText(attackerCA.cert)}}
			}
		}},
		{"expired root", RuleIssuerExpired, func(t *testing.T, f *fixture) {
			old := caTemplate("Root")
			old.NotAfter = now.Add(-time.Hour)
			f.root = newTestCA(t, old, nil)
			f.anchors = []*x509.Certificate{f.root.cert}
			f.replaceIntermediate(t, func(*x509.Certificate) {})
		}},
		{"expired intermediate", RuleIssuerExpired, func(t *testing.T, f *fixture) {
			f.replaceIntermediate(t, func(c *x509.Certificate) { c.NotAfter = now.Add(-time.Hour) })
		}},
		{"intermediate of tomorrow", RuleIssuerExpired, func(t *testing.T, f *fixture) {
			f.replaceIntermediate(t, func(c *x509.Certificate) { c.NotBefore = now.Add(24 * time.Hour) })
		}},
		{"intermediate with half a minute left", RuleIssuerExpired, func(t *testing.T, f *fixture) {
			f.replaceIntermediate(t, func(c *x509.Certificate) { c.NotAfter = now.Add(30 * time.Second) })
		}},
		{"another root pinned, same name", RuleChain, func(t *testing.T, f *fixture) {
			f.anchors = []*x509.Certificate{newTestCA(t, caTemplate("Root"), nil).cert}
			mutateReply(func(r *Reply, _ *fixture) { r.CAChain = r.CAChain[:1] })(t, f)
		}},
		{"no intermediate", RuleChain, mutateReply(func(r *Reply, _ *fixture) { r.IssuingCA, r.CAChain = "", nil })},
		{"issued by a CA of the same name", RuleChain, func(t *testing.T, f *fixture) {
			f.issuer = newTestCA(t, caTemplate("Intermediate"), newTestCA(t, caTemplate("Root"), nil))
		}},
		{"tampered signature", RuleChain, mutateReply(func(r *Reply, _ *fixture) {
			block, _ := pem.Decode([]byte(r.Certificate))
			block.Bytes[len(block.Bytes)-1] ^= 1
			r.Certificate = string(pem.EncodeToMemory(block))
		})},
		{"no CA in the chain", RuleChain, func(t *testing.T, f *fixture) {
			f.replaceIntermediate(t, func(c *x509.Certificate) { c.IsCA = false })
		}},
		{"intermediate may not sign", RuleChain, func(t *testing.T, f *fixture) {
			f.replaceIntermediate(t, func(c *x509.Certificate) { c.KeyUsage = x509.KeyUsageDigitalSignature })
		}},
		{"path too long", RuleChain, func(t *testing.T, f *fixture) {
			f.replaceIntermediate(t, func(c *x509.Certificate) { c.MaxPathLenZero = true })
			subordinateCA := newTestCA(t, caTemplate("Below"), f.intermediate)
			f.issuer = subordinateCA
			mutateReply(func(r *Reply, _ *fixture) { r.CAChain = append(r.CAChain, pemText(subordinateCA.cert)) })(t, f)
		}},
		{"names outside the CA's constraints", RuleChain, func(t *testing.T, f *fixture) {
			f.replaceIntermediate(t, func(c *x509.Certificate) { c.ExcludedDNSDomains = []string{"keylime.example"} })
		}},
		{"intermediate for clients only", RuleUsage, func(t *testing.T, f *fixture) {
			f.replaceIntermediate(t, func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth} })
		}},
	})
}

func TestVerifyRejectsWrongUsage(t *testing.T) {
	usage := func(usages ...x509.ExtKeyUsage) func(*testing.T, *fixture) {
		return mutateLeaf(func(c *x509.Certificate) { c.ExtKeyUsage = usages })
	}
	runRejectionCases(t, []rejectionCase{
		{"the other usage", RuleUsage, usage(x509.ExtKeyUsageClientAuth)},
		{"both usages", RuleUsage, usage(x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth)},
		{"twice the same", RuleUsage, usage(x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageServerAuth)},
		{"any usage", RuleUsage, usage(x509.ExtKeyUsageAny)},
		{"no usage", RuleUsage, usage()},
		{"an unknown usage beside it", RuleUsage, mutateLeaf(func(c *x509.Certificate) {
			c.UnknownExtKeyUsage = []asn1.ObjectIdentifier{{1, 3, 6, 1, 5, 5, 7, 3, 99}}
		})},
		{"a CA", RuleUsage, mutateLeaf(func(c *x509.Certificate) { c.IsCA, c.BasicConstraintsValid = true, true })},
		{"signs certificates", RuleUsage, mutateLeaf(func(c *x509.Certificate) { c.KeyUsage |= x509.KeyUsageCertSign })},
		{"signs CRLs", RuleUsage, mutateLeaf(func(c *x509.Certificate) { c.KeyUsage |= x509.KeyUsageCRLSign })},
		{"no digitalSignature", RuleUsage, mutateLeaf(func(c *x509.Certificate) { c.KeyUsage = x509.KeyUsageKeyAgreement })},
		{"no key usage", RuleUsage, mutateLeaf(func(c *x509.Certificate) { c.KeyUsage = 0 })},
	})
}

func TestVerifyRejectsInvalidSVID(t *testing.T) {
	const id = "spiffe://example.org/keylime/verifier"
	withSVID := func(mutate func(t *testing.T, f *fixture)) func(*testing.T, *fixture) {
		return func(t *testing.T, f *fixture) {
			f.addSPIFFEID(t, id)
			mutate(t, f)
		}
	}
	withCertURI := func(uri string) func(t *testing.T, f *fixture) {
		return withSVID(func(t *testing.T, f *fixture) {
			f.addSPIFFEID(t, uri)
			f.request.URI = id
		})
	}
	runRejectionCases(t, []rejectionCase{
		{"no SPIFFE ID", RuleSPIFFE, withSVID(func(_ *testing.T, f *fixture) { f.leaf.URIs = nil })},
		{"another path", RuleSPIFFE, withCertURI("spiffe://example.org/keylime/registrar")},
		{"another trust domain", RuleSPIFFE, withCertURI("spiffe://example.com/keylime/verifier")},
		{"another scheme", RuleSPIFFE, withCertURI("https://example.org/keylime/verifier")},
		{"two", RuleSPIFFE, withSVID(func(_ *testing.T, f *fixture) { f.leaf.URIs = append(f.leaf.URIs, f.leaf.URIs[0]) })},
		{"a CA", RuleSPIFFE, withSVID(func(_ *testing.T, f *fixture) { f.leaf.IsCA, f.leaf.BasicConstraintsValid = true, true })},
		{"signs CRLs", RuleSPIFFE, withSVID(func(_ *testing.T, f *fixture) { f.leaf.KeyUsage |= x509.KeyUsageCRLSign })},
		{"not asked for", RuleName, withSVID(func(_ *testing.T, f *fixture) { f.request.URI = "" })},
	})
}

// TestVerificationErrorIsPrintable checks that the error message stays short and printable,
// whatever the reply contains.
func TestVerificationErrorIsPrintable(t *testing.T) {
	f := newFixture(t)
	f.leaf.Subject.CommonName = "\x1b[2J" + strings.Repeat("ü", 40)
	f.leaf.DNSNames = nil
	_, err := f.verify(t)
	if err == nil {
		t.Fatal("accepted")
	}
	text := err.Error()
	if len(text) > 300 || termsafe.Line(text) != text {
		t.Errorf("error text %q", text)
	}
}

// IsVerified must return true only for the exact output of Verify, because the installer then skips
// its own verification of the chain.
func TestIsVerifiedRequiresExactVerifyOutput(t *testing.T) {
	f := newFixture(t)
	good, err := f.verify(t)
	if err != nil {
		t.Fatal(err)
	}
	other, err := newFixture(t).verify(t)
	if err != nil {
		t.Fatal(err)
	}
	unverified := &Issued{ChainPEM: good.ChainPEM, CAPEM: good.CAPEM}
	for name, got := range map[string]bool{
		"another chain":       good.IsVerified(other.ChainPEM, good.CAPEM),
		"other CAs":           good.IsVerified(good.ChainPEM, other.CAPEM),
		"nothing":             good.IsVerified(nil, nil),
		"an unverified chain": unverified.IsVerified(unverified.ChainPEM, unverified.CAPEM),
		"the zero Issued":     new(Issued).IsVerified(nil, nil),
	} {
		if got {
			t.Errorf("IsVerified is true for %s", name)
		}
	}
	if !good.IsVerified(good.ChainPEM, good.CAPEM) {
		t.Error("IsVerified is false for the verified chain")
	}
}
