// SPDX-License-Identifier: Apache-2.0

package health

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/x509util"
)

const noLimit = -1

// caSigner creates CA certificates. Certificates with the same name have the same key.
type caSigner struct {
	t    *testing.T
	keys map[string]*ecdsa.PrivateKey
}

func (s caSigner) key(name string) *ecdsa.PrivateKey {
	if s.keys[name] == nil {
		s.keys[name] = must.Get(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))(s.t)
	}
	return s.keys[name]
}

func (s caSigner) sign(name, parent string, pathLength int, usages ...x509.ExtKeyUsage) *x509.Certificate {
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(5, 0, 0),
		IsCA: true, BasicConstraintsValid: true, MaxPathLen: pathLength, MaxPathLenZero: pathLength == 0,
		KeyUsage: x509.KeyUsageCertSign, ExtKeyUsage: usages,
	}
	der := must.Get(x509.CreateCertificate(rand.Reader, template, &x509.Certificate{Subject: pkix.Name{CommonName: parent}}, s.key(name).Public(), s.key(parent)))(s.t)
	return must.Get(x509.ParseCertificate(der))(s.t)
}

func constraintFindings(f *fixture) (text string) {
	for _, finding := range Assess(f.Snapshot, f.file).Findings {
		if finding.Level == Problem && strings.HasPrefix(finding.Message, "Hosts reject") {
			text += finding.Message + " " + finding.Hint + " " + finding.Command + " for " + strings.Join(finding.Affects, ",")
		}
	}
	return text
}

func TestIssuerWhoseCertificatesHostsRejectIsReported(t *testing.T) {
	const server, client = x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth
	type chain = []*x509.Certificate
	ca := caSigner{t, map[string]*ecdsa.PrivateKey{}}.sign
	root, omen := ca("root", "root", 1), ca("omen", "root", 0)
	clientOnly := chain{ca("omen", "root", 0, client), root}
	useClientRole := func(f *fixture) { f.cert.PKIRole.Server, f.cert.PKIRole.Client = false, true }
	removeHosts := func(f *fixture) { f.Hosts = nil }
	for name, tc := range map[string]struct {
		chain  chain
		change func(*fixture)
		want   string
	}{
		"valid":                    {chain: chain{omen, root}},
		"root issues":              {chain: chain{ca("root", "root", 0)}},
		"parent allows no CA":      {chain: chain{ca("omen", "step", 0), ca("step", "root", 0), ca("root", "root", noLimit)}, want: `"step" has the path length limit 0`},
		"root allows no CA":        {chain: chain{omen, ca("root", "root", 0)}, want: `"root" has the path length limit 0`},
		"root allows one CA":       {chain: chain{ca("omen", "site", 0), ca("site", "root", noLimit), root}, want: `"root" has the path length limit 1`},
		"root allows two CAs":      {chain: chain{ca("omen", "site", 0), ca("site", "root", 1), ca("root", "root", 2)}},
		"no hosts yet":             {chain: clientOnly, change: removeHosts, want: "lacks serverAuth"},
		"only for clients":         {chain: clientOnly, want: "pki_int/issuers"},
		"hosts are named":          {chain: clientOnly, want: " for web"},
		"parent only for clients":  {chain: chain{omen, ca("root", "root", 1, client)}, want: `"root" lacks serverAuth`},
		"only client certificates": {chain: clientOnly, change: useClientRole},
		"only for servers":         {chain: chain{ca("omen", "root", 0, server), root}},
		"client of a server CA":    {chain: chain{ca("omen", "root", 0, server), root}, change: useClientRole, want: "lacks clientAuth"},
		"any usage":                {chain: chain{ca("omen", "root", 0, x509.ExtKeyUsageAny), root}},
		"rotation":                 {chain: chain{omen, ca("root", "old", 1), ca("old", "old", 1), root}},
		"rotation, old issuer":     {chain: chain{omen, ca("root", "new", 1), ca("new", "root", 1), ca("new", "new", 1), root}},
		"issuer was signed again":  {chain: chain{ca("omen", "step", 0), ca("step", "root", 0), omen, root}},
	} {
		f := newFixture(t)
		f.signer.Chain = tc.chain
		f.Fleet.Value.PKI.Root = x509util.EncodePEM(tc.chain[len(tc.chain)-1])
		f.Documents["now"].PKI = f.Fleet.Value.PKI
		if tc.change != nil {
			tc.change(f)
		}
		if got := constraintFindings(f); (got == "") != (tc.want == "") || !strings.Contains(got, tc.want) {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}

func TestCAOfKeylimeClientsNeedsNoServerUsage(t *testing.T) {
	ca := caSigner{t, map[string]*ecdsa.PrivateKey{}}.sign
	for pathLength, wantProblem := range map[int]bool{1: false, 0: true} {
		f := newFixture(t)
		root := ca("clients", "clients", pathLength, x509.ExtKeyUsageClientAuth)
		signer := &openbao.CA{KeyID: "k", Default: true, Mount: "pki_clients", Chain: []*x509.Certificate{ca("issuer", "clients", 0), root}}
		f.Fleet.Value.KeylimeClients = &joindoc.Mount{Path: signer.Mount, Root: x509util.EncodePEM(root)}
		f.Mounts = append(f.Mounts, signer.Mount)
		f.Issuers[signer.Mount] = section([]*openbao.CA{signer})
		f.IssuerSettings[signer.Mount] = section(snapshot.IssuerSettings{Usage: "issuing-certificates"})
		if got := constraintFindings(f); (got != "") != wantProblem {
			t.Errorf("path length %d: got %q", pathLength, got)
		}
	}
}
