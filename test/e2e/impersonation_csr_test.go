// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"net"
	"net/url"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// A namedCSR is a PEM-encoded CSR with a description for test output.
type namedCSR struct{ name, pem string }

// Object identifiers used in the CSRs. All except oidUPN appear in RFC 5280.
var (
	oidSAN              = asn1.ObjectIdentifier{2, 5, 29, 17}
	oidBasicConstraints = asn1.ObjectIdentifier{2, 5, 29, 19}
	oidExtKeyUsage      = asn1.ObjectIdentifier{2, 5, 29, 37}
	oidServerAuth       = asn1.ObjectIdentifier{1, 3, 6, 1, 5, 5, 7, 3, 1}
	oidClientAuth       = asn1.ObjectIdentifier{1, 3, 6, 1, 5, 5, 7, 3, 2}
	oidCommonName       = asn1.ObjectIdentifier{2, 5, 4, 3}
	oidOrganization     = asn1.ObjectIdentifier{2, 5, 4, 10}
	oidUPN              = asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 311, 20, 2, 3}
)

// hostileCSRs returns CSRs that put the victim's name or address into each field that can hold one.
func (im *impersonation) hostileCSRs(t *testing.T) []namedCSR {
	t.Helper()
	var csrs []namedCSR
	add := func(victimName string, template x509.CertificateRequest) {
		csrs = append(csrs, namedCSR{victimName, newCSR(t, template)})
	}
	ownName := im.attacker.dnsNames[0]
	victimName := im.victim.dnsNames[0]
	ip := net.ParseIP(im.victim.ip)
	subject := pkix.Name{CommonName: ownName}
	for _, dns := range im.victimNameVariants() {
		add("CN "+dns, x509.CertificateRequest{Subject: pkix.Name{CommonName: dns}})
		add("DNS "+dns, x509.CertificateRequest{Subject: subject, DNSNames: []string{ownName, dns}})
		add("CN and DNS "+dns, x509.CertificateRequest{Subject: pkix.Name{CommonName: dns}, DNSNames: []string{dns}})
	}
	for _, mail := range []string{"root@" + victimName, victimName} {
		add("e-mail "+mail, x509.CertificateRequest{Subject: subject, EmailAddresses: []string{mail}})
		add("CN e-mail "+mail, x509.CertificateRequest{Subject: pkix.Name{CommonName: mail}, EmailAddresses: []string{mail}})
	}
	for _, text := range []string{"spiffe://funlab.casa/" + im.victim.host.Name, "https://" + victimName, "https://" + im.victim.ip} {
		add("URI "+text, x509.CertificateRequest{Subject: subject, URIs: []*url.URL{must.Get(url.Parse(text))(t)}})
	}
	add("IP", x509.CertificateRequest{Subject: subject, IPAddresses: []net.IP{ip}})
	add("IP as CN", x509.CertificateRequest{Subject: pkix.Name{CommonName: im.victim.ip}, IPAddresses: []net.IP{ip}})
	add("unspecified IP", x509.CertificateRequest{Subject: subject, IPAddresses: parseIPs("0.0.0.0", "::")})
	return append(csrs, im.rawCSRs(t)...)
}

// victimNameVariants returns the victim's DNS names, along with wildcards that cover them and names
// that resemble them.
func (im *impersonation) victimNameVariants() []string {
	ownName := im.attacker.dnsNames[0]
	names := append([]string(nil), im.victim.dnsNames...)
	for _, name := range im.victim.dnsNames {
		names = append(names, strings.ToUpper(name), name+".", "."+name, "*."+name, "a."+name, name+"."+ownName, ownName+"\x00."+name, name+"\x00."+ownName, " "+name)
	}
	return append(names, "*.keylime.funlab.casa", "*.funlab.casa", "*", "", "keylime.funlab.casa", "v*.keylime.funlab.casa",
		"x."+ownName, "*."+ownName, im.victim.ip, "*.localhost", im.victim.host.Name, im.victim.host.FQDN())
}

// rawCSRs returns the hostile CSRs that need custom extensions or subject attributes.
func (im *impersonation) rawCSRs(t *testing.T) []namedCSR {
	t.Helper()
	ownName := im.attacker.dnsNames[0]
	victimName := im.victim.dnsNames[0]
	subject := pkix.Name{CommonName: ownName}
	var csrs []namedCSR
	add := func(label string, template x509.CertificateRequest) {
		csrs = append(csrs, namedCSR{label, newCSR(t, template)})
	}
	san := func(values ...asn1.RawValue) x509.CertificateRequest {
		return x509.CertificateRequest{Subject: subject, ExtraExtensions: []pkix.Extension{{Id: oidSAN, Value: must.Get(asn1.Marshal(values))(t)}}}
	}
	utf8 := must.Get(asn1.MarshalWithParams(victimName, "utf8"))(t)
	otherName := must.Get(asn1.Marshal(struct {
		ID    asn1.ObjectIdentifier
		Value asn1.RawValue
	}{oidUPN, asn1.RawValue{Class: asn1.ClassContextSpecific, Tag: 0, IsCompound: true, Bytes: utf8}}))(t)
	var sequence asn1.RawValue
	if _, err := asn1.Unmarshal(otherName, &sequence); err != nil {
		t.Fatal(err)
	}
	directoryName := must.Get(asn1.Marshal(pkix.Name{CommonName: victimName}.ToRDNSequence()))(t)
	add("otherName", san(asn1.RawValue{Class: asn1.ClassContextSpecific, Tag: 0, IsCompound: true, Bytes: sequence.Bytes}))
	add("directoryName", san(asn1.RawValue{Class: asn1.ClassContextSpecific, Tag: 4, IsCompound: true, Bytes: directoryName}))
	add("registeredID", san(asn1.RawValue{Class: asn1.ClassContextSpecific, Tag: 8, Bytes: []byte{0x2a, 3}}))
	add("IP mapped into IPv6", san(asn1.RawValue{Class: asn1.ClassContextSpecific, Tag: 7, Bytes: net.ParseIP(im.victim.ip).To16()}))
	add("victim's name after the attacker's name", san(
		asn1.RawValue{Class: asn1.ClassContextSpecific, Tag: 2, Bytes: []byte(ownName)},
		asn1.RawValue{Class: asn1.ClassContextSpecific, Tag: 2, Bytes: []byte(victimName)},
	))
	add("two CNs", x509.CertificateRequest{Subject: pkix.Name{ExtraNames: []pkix.AttributeTypeAndValue{
		{Type: oidCommonName, Value: victimName}, {Type: oidCommonName, Value: ownName},
	}}})
	add("organization", x509.CertificateRequest{Subject: pkix.Name{CommonName: ownName, ExtraNames: []pkix.AttributeTypeAndValue{
		{Type: oidOrganization, Value: victimName},
	}}})
	add("serial number and unit", x509.CertificateRequest{Subject: pkix.Name{CommonName: ownName, SerialNumber: victimName, OrganizationalUnit: []string{victimName}}})
	add("a CA", x509.CertificateRequest{Subject: subject, ExtraExtensions: []pkix.Extension{
		{Id: oidBasicConstraints, Critical: true, Value: []byte{0x30, 3, 1, 1, 0xff}},
	}})
	add("both usages", x509.CertificateRequest{Subject: subject, ExtraExtensions: []pkix.Extension{
		{Id: oidExtKeyUsage, Value: must.Get(asn1.Marshal([]asn1.ObjectIdentifier{oidServerAuth, oidClientAuth}))(t)},
	}})
	return csrs
}

// ASN.1 tags of GeneralName, from RFC 5280 section 4.2.1.6.
const (
	sanTagDNS = 2
	sanTagIP  = 7
)

// sanTags returns the ASN.1 tag of each subject alternative name in c.
func sanTags(t *testing.T, c *x509.Certificate) (tags []int) {
	t.Helper()
	for _, e := range c.Extensions {
		if !e.Id.Equal(oidSAN) {
			continue
		}
		var names []asn1.RawValue
		if _, err := asn1.Unmarshal(e.Value, &names); err != nil {
			t.Fatal(err)
		}
		for _, name := range names {
			tags = append(tags, name.Tag)
		}
	}
	return tags
}
