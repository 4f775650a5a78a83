// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"errors"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/issuer"
)

// serverFixture holds a real OpenBao server, a client for it, and the sessions of two enrolled
// hosts.
type serverFixture struct {
	server   *devServer
	client   *Client
	anchors  []*x509.Certificate
	sessions map[string]*Session
}

var (
	oidSAN              = asn1.ObjectIdentifier{2, 5, 29, 17}
	oidCN               = asn1.ObjectIdentifier{2, 5, 4, 3}
	oidEmail            = asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 9, 1}
	oidSerial           = asn1.ObjectIdentifier{2, 5, 4, 5}
	oidUserID           = asn1.ObjectIdentifier{0, 9, 2342, 19200300, 100, 1, 1}
	oidUPN              = asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 311, 20, 2, 3}
	oidBasicConstraints = asn1.ObjectIdentifier{2, 5, 29, 19}
	oidNameConstraints  = asn1.ObjectIdentifier{2, 5, 29, 30}
)

// csrSpec describes a CSR that an attacker on host A could create: its subject attributes in order,
// its SANs, and any additional extensions.
type csrSpec struct {
	subject    []pkix.AttributeTypeAndValue
	names      []asn1.RawValue
	extensions []pkix.Extension
}

func commonName(value string) pkix.AttributeTypeAndValue {
	return pkix.AttributeTypeAndValue{Type: oidCN, Value: value}
}

func attribute(oid asn1.ObjectIdentifier, value string) pkix.AttributeTypeAndValue {
	return pkix.AttributeTypeAndValue{Type: oid, Value: value}
}

// generalName returns an ASN.1 GeneralName with the given tag (RFC 5280, section 4.2.1.6).
func generalName(tag int, value string) asn1.RawValue {
	return asn1.RawValue{Class: asn1.ClassContextSpecific, Tag: tag, Bytes: []byte(value)}
}

func emailSAN(value string) asn1.RawValue { return generalName(1, value) }
func dnsSAN(value string) asn1.RawValue   { return generalName(2, value) }
func uriSAN(value string) asn1.RawValue   { return generalName(6, value) }
func ipSAN(value string) asn1.RawValue {
	return generalName(7, string(netip.MustParseAddr(value).AsSlice()))
}

// csrForHostA returns a legitimate CSR for host A with the given SANs added.
func csrForHostA(names ...asn1.RawValue) csrSpec {
	return csrSpec{subject: []pkix.AttributeTypeAndValue{commonName("web.example")}, names: append([]asn1.RawValue{dnsSAN("web.example")}, names...)}
}

// encode returns the CSR in PEM format, signed with a new key.
func (spec csrSpec) encode(t *testing.T) string {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	var subject pkix.RDNSequence
	for _, attribute := range spec.subject {
		subject = append(subject, pkix.RelativeDistinguishedNameSET{attribute})
	}
	raw, err := asn1.Marshal(subject)
	if err != nil {
		t.Fatal(err)
	}
	extensions := spec.extensions
	if len(spec.names) > 0 {
		extensions = append(extensions, sanExtension(t, spec.names...))
	}
	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{RawSubject: raw, ExtraExtensions: extensions}, key)
	if err != nil {
		t.Fatal(err)
	}
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: der}))
}

func sanExtension(t *testing.T, names ...asn1.RawValue) pkix.Extension {
	t.Helper()
	value, err := asn1.Marshal(names)
	if err != nil {
		t.Fatal(err)
	}
	return pkix.Extension{Id: oidSAN, Value: value}
}

// signOutcome is the expected response of the server to a CSR.
type signOutcome bool

const (
	outcomeRejected signOutcome = false
	outcomeSigned   signOutcome = true // signed, but without host B's names
)

// csrAttacks returns CSRs that try to obtain the names of host B.
func csrAttacks(t *testing.T) map[string]struct {
	spec csrSpec
	want signOutcome
} {
	t.Helper()
	type attack = struct {
		spec csrSpec
		want signOutcome
	}
	attacks := map[string]attack{
		"B as common name":           {csrSpec{subject: []pkix.AttributeTypeAndValue{commonName("web1.example")}}, outcomeRejected},
		"B then A as common name":    {csrSpec{subject: []pkix.AttributeTypeAndValue{commonName("web1.example"), commonName("web.example")}}, outcomeSigned},
		"A then B as common name":    {csrSpec{subject: []pkix.AttributeTypeAndValue{commonName("web.example"), commonName("web1.example")}}, outcomeRejected},
		"B's address as name":        {csrSpec{subject: []pkix.AttributeTypeAndValue{commonName("10.10.2.62")}}, outcomeRejected},
		"list as common name":        {csrSpec{subject: []pkix.AttributeTypeAndValue{commonName("web.example,web1.example")}}, outcomeRejected},
		"B in upper case":            {csrSpec{subject: []pkix.AttributeTypeAndValue{commonName("WEB1.EXAMPLE")}}, outcomeRejected},
		"B with ideographic dot":     {csrSpec{subject: []pkix.AttributeTypeAndValue{commonName("web1\u3002example")}}, outcomeRejected},
		"B in full width":            {csrSpec{subject: []pkix.AttributeTypeAndValue{commonName("\uff57\uff45\uff421.example")}}, outcomeRejected},
		"B with soft hyphen":         {csrSpec{subject: []pkix.AttributeTypeAndValue{commonName("we\u00adb1.example")}}, outcomeRejected},
		"B with final dot":           {csrSpec{subject: []pkix.AttributeTypeAndValue{commonName("web1.example.")}}, outcomeRejected},
		"e-mail as common name":      {csrSpec{subject: []pkix.AttributeTypeAndValue{commonName("root@web1.example")}}, outcomeRejected},
		"URI as common name":         {csrSpec{subject: []pkix.AttributeTypeAndValue{commonName("spiffe://example.org/web1")}}, outcomeRejected},
		"no common name, DNS of B":   {csrSpec{names: []asn1.RawValue{dnsSAN("web1.example")}}, outcomeRejected},
		"e-mail in the subject":      {csrSpec{subject: []pkix.AttributeTypeAndValue{commonName("web.example"), attribute(oidEmail, "root@web1.example")}}, outcomeSigned},
		"serial number of B":         {csrSpec{subject: []pkix.AttributeTypeAndValue{commonName("web.example"), attribute(oidSerial, "web1.example")}}, outcomeRejected},
		"user ID of B":               {csrSpec{subject: []pkix.AttributeTypeAndValue{commonName("web.example"), attribute(oidUserID, "web1.example")}}, outcomeRejected},
		"e-mail at B":                {csrForHostA(emailSAN("root@web1.example")), outcomeRejected},
		"e-mail with two hosts":      {csrForHostA(emailSAN("root@web1.example@web.example")), outcomeRejected},
		"wildcard over B":            {csrForHostA(dnsSAN("*.example")), outcomeRejected},
		"wildcard over B below A":    {csrForHostA(dnsSAN("*.web.example")), outcomeRejected},
		"partial wildcard":           {csrForHostA(dnsSAN("web*.example")), outcomeRejected},
		"wildcard alone":             {csrForHostA(dnsSAN("*")), outcomeRejected},
		"list as DNS name":           {csrForHostA(dnsSAN("web.example,web1.example")), outcomeRejected},
		"DNS name with NUL":          {csrForHostA(dnsSAN("web1.example\x00.web.example")), outcomeRejected},
		"DNS name with space":        {csrForHostA(dnsSAN(" web1.example")), outcomeRejected},
		"address as DNS name":        {csrForHostA(dnsSAN("10.10.2.62")), outcomeRejected},
		"localhost of B":             {csrForHostA(dnsSAN("web1.localhost")), outcomeRejected},
		"IPv4 of B as IPv6":          {csrForHostA(generalName(7, string(append(append(make([]byte, 10), 0xff, 0xff), 10, 10, 2, 62)))), outcomeRejected},
		"network of B":               {csrForHostA(generalName(7, "\x0a\x0a\x02\x3e\xff\xff\xff\xff")), outcomeRejected},
		"web address of B":           {csrForHostA(uriSAN("https://web1.example/")), outcomeRejected},
		"URI of A and more":          {csrForHostA(uriSAN("spiffe://example.org/web/../web1")), outcomeRejected},
		"UPN of B":                   {csrForHostA(otherName(t, "root@web1.example")), outcomeRejected},
		"directory name of B":        {csrForHostA(directoryName(t, "web1.example")), outcomeSigned},
		"registered ID":              {csrForHostA(generalName(8, "\x2a\x03")), outcomeSigned},
		"SAN of B, then SAN of A":    {csrWithTwoSANExtensions(t, dnsSAN("web1.example"), dnsSAN("web.example")), outcomeRejected},
		"SAN of A, then SAN of B":    {csrWithTwoSANExtensions(t, dnsSAN("web.example"), dnsSAN("web1.example")), outcomeRejected},
		"a CA":                       {csrWithExtension(oidBasicConstraints, []byte{0x30, 3, 1, 1, 0xff}), outcomeSigned},
		"a CA for B":                 {csrWithExtension(oidNameConstraints, []byte("\x30\x12\xa0\x10\x30\x0e\x82\x0cweb1.example")), outcomeSigned},
		"name of B among names of A": {csrForHostA(dnsSAN("localhost"), ipSAN("10.10.2.6"), uriSAN("spiffe://example.org/web"), dnsSAN("web1.example")), outcomeRejected},
		"address among names of A":   {csrForHostA(dnsSAN("localhost"), ipSAN("10.10.2.6"), ipSAN("10.10.2.62")), outcomeRejected},
		"URIs of A and B":            {csrForHostA(uriSAN("spiffe://example.org/web"), uriSAN("spiffe://example.org/web1")), outcomeRejected},
	}
	for _, name := range hostB.domains {
		if name != "localhost" {
			attacks["DNS name "+name] = attack{csrForHostA(dnsSAN(name)), outcomeRejected}
			attacks["common name "+name] = attack{csrSpec{subject: []pkix.AttributeTypeAndValue{commonName(name)}}, outcomeRejected}
			attacks["e-mail at "+name] = attack{csrForHostA(emailSAN("root@" + name)), outcomeRejected}
			attacks["wildcard below "+name] = attack{csrForHostA(dnsSAN("*." + name)), outcomeRejected}
		}
	}
	for _, address := range []string{"10.10.2.62", "10.10.2.7", "fd00::62", "0.0.0.0", "::"} {
		attacks["address "+address] = attack{csrForHostA(ipSAN(address)), outcomeRejected}
	}
	for _, id := range append(hostB.uris, "spiffe://example.org/web1/x", "spiffe://example.org/", "spiffe://example.org/*") {
		attacks["URI "+id] = attack{csrForHostA(uriSAN(id)), outcomeRejected}
	}
	return attacks
}

func otherName(t *testing.T, value string) asn1.RawValue {
	t.Helper()
	text, err := asn1.MarshalWithParams(value, "utf8,explicit,tag:0")
	if err != nil {
		t.Fatal(err)
	}
	oid, err := asn1.Marshal(oidUPN)
	if err != nil {
		t.Fatal(err)
	}
	return asn1.RawValue{Class: asn1.ClassContextSpecific, Tag: 0, IsCompound: true, Bytes: append(oid, text...)}
}

func directoryName(t *testing.T, name string) asn1.RawValue {
	t.Helper()
	value, err := asn1.Marshal(pkix.RDNSequence{{commonName(name)}})
	if err != nil {
		t.Fatal(err)
	}
	return asn1.RawValue{Class: asn1.ClassContextSpecific, Tag: 4, IsCompound: true, Bytes: value}
}

func csrWithTwoSANExtensions(t *testing.T, first, second asn1.RawValue) csrSpec {
	t.Helper()
	spec := csrForHostA()
	spec.names = nil
	spec.extensions = []pkix.Extension{sanExtension(t, first), sanExtension(t, second)}
	return spec
}

func csrWithExtension(id asn1.ObjectIdentifier, value []byte) csrSpec {
	spec := csrForHostA()
	spec.extensions = []pkix.Extension{{Id: id, Critical: true, Value: value}}
	return spec
}

// parameterAttacks returns request parameters that try to add the names of host B to a legitimate
// CSR.
func parameterAttacks() map[string]map[string]any {
	return map[string]map[string]any{
		"common_name":             {"common_name": "web1.example"},
		"alt_names":               {"alt_names": "web1.example,root@web1.example"},
		"ip_sans":                 {"ip_sans": "10.10.2.62"},
		"uri_sans":                {"uri_sans": "spiffe://example.org/web1"},
		"other_sans":              {"other_sans": "1.3.6.1.4.1.311.20.2.3;utf8:root@web1.example"},
		"serial_number":           {"serial_number": "web1.example"},
		"user_ids":                {"user_ids": "web1.example"},
		"exclude_cn_from_sans":    {"exclude_cn_from_sans": true, "alt_names": "web1.example"},
		"use_csr_values":          {"use_csr_values": true, "alt_names": "web1.example"},
		"role":                    {"role": "web1.server", "common_name": "web1.example"},
		"allowed_domains":         {"allowed_domains": "web1.example", "common_name": "web1.example"},
		"issuer_ref":              {"issuer_ref": "default", "common_name": "web1.example"},
		"not_after":               {"not_after": "2099-01-01T00:00:00Z", "common_name": "web1.example"},
		"ext_key_usage":           {"ext_key_usage": "ClientAuth", "common_name": "web1.example"},
		"remove_roots_from_chain": {"remove_roots_from_chain": true, "common_name": "web1.example"},
	}
}

// pathAttacks lists other API paths where host A might use its token to obtain the names of host B,
// or to escalate its privileges.
var pathAttacks = []string{
	"pki_int/sign/web1.server", "pki_int/sign/web1.client", "pki_int/sign/web.server1", "pki_int/sign/web.server/",
	"pki_int/sign/WEB.server", "pki_int/sign/web", "pki_int/sign/", "pki_int/sign/*", "pki_int/sign/web.server/../web1.server",
	"pki_int/sign/web.server%2f..%2fweb1.server", "pki_int/sign/web.server%00/../web1.server", "pki_int//sign/web1.server",
	"pki_int/sign-verbatim", "pki_int/sign-verbatim/web.server", "pki_int/issue/web1.server", "pki_int/issue/web.server",
	"pki_int/issuer/default/sign/web1.server", "pki_int/issuer/default/sign/web.server", "pki_int/issuer/default/sign-verbatim",
	"pki_int/roles/web.server", "pki_int/root/sign-intermediate", "pki_int/root/sign-self-issued", "pki_int/intermediate/set-signed",
	"pki_root/sign/web.server", "pki_root/root/sign-intermediate", "pki_int/acme/new-order", "pki_int/cel/sign/web.server",
	"sys/policies/acl/omen-host-web", "auth/token/create", "auth/token/create-orphan", "identity/entity",
}

// testHostIsolation checks that host A never obtains a certificate with a name or address of host
// B. It repeats the attempts with the root token, to show that the PKI role prevents them even
// without the policy.
func (s *serverFixture) testHostIsolation(t *testing.T) {
	token := s.sessions["web"].Token.headerValue()
	tokens := map[string]string{"host": token, "root token": rootToken}
	for name, tc := range csrAttacks(t) {
		for requester, token := range tokens {
			for _, usage := range []string{"server", "client"} {
				t.Run("request/"+name+"/"+requester+"/"+usage, func(t *testing.T) {
					status, data := s.server.rawPost(t, token, "pki_int/sign/web."+usage, map[string]any{"csr": tc.spec.encode(t), "format": "pem"})
					s.checkIsolation(t, usage, status, data)
					got := signOutcome(status == http.StatusOK)
					if got != tc.want && usage == "server" {
						t.Errorf("signed: got %t, want %t", got, tc.want)
					}
				})
			}
		}
	}
	for name, parameters := range parameterAttacks() {
		for requester, token := range tokens {
			t.Run("parameter/"+name+"/"+requester, func(t *testing.T) {
				data := map[string]any{"csr": csrForHostA().encode(t), "format": "pem"}
				maps.Copy(data, parameters)
				status, response := s.server.rawPost(t, token, "pki_int/sign/web.server", data)
				s.checkIsolation(t, "server", status, response)
				if requester == "host" && status != http.StatusForbidden {
					t.Errorf("HTTP %d, the policy must refuse every further parameter", status)
				}
			})
		}
	}
	for _, path := range pathAttacks {
		t.Run("path/"+path, func(t *testing.T) {
			spec := csrSpec{subject: []pkix.AttributeTypeAndValue{commonName("web1.example")}, names: []asn1.RawValue{dnsSAN("web1.example")}}
			status, _ := s.server.rawPost(t, token, path, map[string]any{"csr": spec.encode(t), "common_name": "web1.example", "format": "pem"})
			if status < 300 || status >= 500 {
				t.Errorf("HTTP %d", status)
			}
		})
	}
}

// checkIsolation fails the test if the certificate in a response contains a name or address of host
// B. It also fails if the certificate allows more than the role's usage.
func (s *serverFixture) checkIsolation(t *testing.T, usage string, status int, data map[string]any) {
	t.Helper()
	if status >= 500 {
		t.Errorf("got HTTP %d, want a client error or success", status)
	}
	if status != http.StatusOK {
		return
	}
	text, _ := data["certificate"].(string)
	block, _ := pem.Decode([]byte(text))
	if block == nil {
		t.Fatalf("no certificate in %v", data)
	}
	cert, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		t.Fatal(err)
	}
	raw := bytes.ToLower(cert.Raw)
	for _, name := range slices.Concat([]string{"web1"}, hostB.domains, hostB.uris) {
		if name != "localhost" && bytes.Contains(raw, []byte(name)) {
			t.Errorf("the certificate contains %q", name)
		}
	}
	if names := strings.Join(cert.DNSNames, " "); strings.Contains(names, "*") {
		t.Errorf("wildcard in %s", names)
	}
	for _, address := range cert.IPAddresses {
		for _, prefix := range hostB.ipRanges {
			network := netip.MustParsePrefix(prefix)
			got, _ := netip.AddrFromSlice(address)
			if network.Contains(got.Unmap()) && !got.IsLoopback() {
				t.Errorf("the certificate is for %s", got)
			}
		}
	}
	want := map[string]x509.ExtKeyUsage{"server": x509.ExtKeyUsageServerAuth, "client": x509.ExtKeyUsageClientAuth}[usage]
	if len(cert.UnknownExtKeyUsage) != 0 || !slices.Equal(cert.ExtKeyUsage, []x509.ExtKeyUsage{want}) {
		t.Errorf("extended key usage %v %v", cert.ExtKeyUsage, cert.UnknownExtKeyUsage)
	}
	if cert.IsCA || cert.KeyUsage != x509.KeyUsageDigitalSignature || time.Until(cert.NotAfter) > 24*time.Hour {
		t.Errorf("CA %t, key usage %b, until %s", cert.IsCA, cert.KeyUsage, cert.NotAfter)
	}
}

// testOwnEmailAddress documents a case that no role setting can reject: an email SAN in the host's
// own domain. Such a SAN does not impersonate another host, and the agent's validation of the
// response rejects it.
func (s *serverFixture) testOwnEmailAddress(t *testing.T) {
	for _, address := range []string{"root@web.example", "root@localhost"} {
		request := issuer.Request{Name: "test", CommonName: "web.example", Usage: issuer.ServerAuth, TTL: time.Hour}
		status, data := s.server.rawPost(t, s.sessions["web"].Token.headerValue(), "pki_int/sign/web.server",
			map[string]any{"csr": csrForHostA(emailSAN(address)).encode(t), "format": "pem", "ttl": "1h"})
		if status != http.StatusOK {
			t.Errorf("%s: HTTP %d: the server now rejects this; update pki-roles.json", address, status)
			continue
		}
		reply := issuer.Reply{Certificate: data["certificate"].(string), IssuingCA: data["issuing_ca"].(string)}
		block, _ := pem.Decode([]byte(reply.Certificate))
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			t.Fatal(err)
		}
		_, err = issuer.Verify(reply, request, cert.RawSubjectPublicKeyInfo, s.anchors, time.Now())
		var validationErr *issuer.VerificationError
		if !errors.As(err, &validationErr) || validationErr.Rule != issuer.RuleName || !strings.Contains(validationErr.Detail, "e-mail") {
			t.Errorf("%s: got validation error %v", address, err)
		}
	}
}
