// SPDX-License-Identifier: Apache-2.0

package verify

import (
	"bytes"
	"crypto/x509"
	"encoding/asn1"
	"errors"
	"fmt"
	"math/big"
	"slices"

	"funlab.casa/omen/attest"
)

var (
	oidSubjectAltName = asn1.ObjectIdentifier{2, 5, 29, 17}
	oidEKCertificate  = asn1.ObjectIdentifier{2, 23, 133, 8, 1} // tcg-kp-EKCertificate
	oidAKCertificate  = asn1.ObjectIdentifier{2, 23, 133, 8, 3} // tcg-kp-AIKCertificate
)

// parseCertificate parses the certificate in the contents of an NV index. It also returns the
// content octets of the certificate's serial number.
func parseCertificate(nv []byte) (*x509.Certificate, []byte, error) {
	der, _, err := attest.CutCertificate(nv)
	if err != nil {
		return nil, nil, err
	}
	tbs, serial, err := findSerialNumber(der)
	if err != nil {
		return nil, nil, err
	}
	isNegative := len(serial) > 0 && serial[0] >= 0x80
	isPadded := len(serial) > 1 && serial[0] == 0 && serial[1] < 0x80
	if isNegative || isPadded {
		c, err := parseWithNonconformingSerial(der, tbs, serial)
		return c, serial, err
	}
	c, err := x509.ParseCertificate(der)
	return c, serial, err
}

// findSerialNumber returns the TBSCertificate and the content octets of its serialNumber (RFC 5280,
// 4.1). Both are subslices of der, not copies.
func findSerialNumber(der []byte) (tbs, serial []byte, err error) {
	var outer, inner, field asn1.RawValue
	if _, err = asn1.Unmarshal(der, &outer); err != nil {
		return nil, nil, err
	}
	if _, err = asn1.Unmarshal(outer.Bytes, &inner); err != nil {
		return nil, nil, err
	}
	rest, err := asn1.Unmarshal(inner.Bytes, &field)
	if err == nil && field.Class == asn1.ClassContextSpecific && field.Tag == 0 { // skip the optional version field
		_, err = asn1.Unmarshal(rest, &field)
	}
	if err != nil {
		return nil, nil, err
	}
	if field.Class != asn1.ClassUniversal || field.Tag != asn1.TagInteger {
		return nil, nil, errors.New("has no serial number")
	}
	return inner.FullBytes, field.Bytes, nil
}

// parseWithNonconformingSerial parses a certificate whose serial number is negative or has a
// redundant leading zero. crypto/x509 rejects both, but some TPM vendors issue such certificates
// because they use random bytes as the serial number.
//
// The function parses a copy in which the first octet of the serial number is replaced. It then
// restores the original bytes in the result, so that signature verification and hashing use the
// bytes that the issuer signed.
func parseWithNonconformingSerial(der, tbs, serial []byte) (*x509.Certificate, error) {
	if len(serial) > 1 && serial[0] == 0xff && serial[1] >= 0x80 {
		return nil, errors.New("serial number is not in DER")
	}
	patched := bytes.Clone(der)
	_, patchedSerial, err := findSerialNumber(patched)
	if err != nil {
		return nil, err
	}
	patchedSerial[0] = 1
	c, err := x509.ParseCertificate(patched)
	if err != nil {
		return nil, err
	}
	c.Raw = der
	c.RawTBSCertificate = tbs
	c.SerialNumber = new(big.Int).SetBytes(serial)
	if serial[0] >= 0x80 {
		c.SerialNumber.Sub(c.SerialNumber, new(big.Int).Lsh(big.NewInt(1), uint(8*len(serial))))
	}
	return c, nil
}

// ekKeyUsages are the key usages that identify an EK. An EK certificate must have at least one of
// them. The EK Credential Profile prescribes one usage per key type, but Intel's ECC keys and
// Microsoft Pluton's RSA keys have the wrong usage.
const ekKeyUsages = x509.KeyUsageKeyEncipherment | x509.KeyUsageKeyAgreement

// checkEKProfile enforces the security-relevant requirements of section 3.2 of the TCG EK
// Credential Profile 2.6. It checks, in order, that the certificate:
//
//   - is not an AK certificate
//   - is X.509 version 3
//   - has an issuer
//   - has basic constraints, and is not a CA
//   - has a public key of a known type
//   - allows key encipherment or key agreement
//   - does not allow signing certificates or CRLs
//
// It does not require a positive serial number, critical flags or an authority key identifier. Some
// real certificates lack them, and nothing here relies on them.
func checkEKProfile(c *x509.Certificate) error {
	for _, check := range []struct {
		failed  bool
		message string
	}{
		{isAKCertificate(c), "is an attestation key's certificate, not the endorsement key's"},
		{c.Version != 3, "is not version 3"},
		{len(c.RawIssuer) <= 2, "has no issuer"},
		{!c.BasicConstraintsValid, "has no basic constraints"},
		{c.IsCA, "is a CA certificate"},
		{c.PublicKey == nil, "has a key of an unknown type"},
		{c.KeyUsage&ekKeyUsages == 0, "lacks the key usage of an endorsement key"},
		{c.KeyUsage&(x509.KeyUsageCertSign|x509.KeyUsageCRLSign) != 0, "has the key usage of a CA"},
	} {
		if check.failed {
			return errors.New(check.message)
		}
	}
	return nil
}

// isAKCertificate reports whether c certifies an attestation key. Either of these conditions is
// sufficient:
//
//   - The extended key usage is that of an AK and not that of an EK.
//   - The key can sign but not decrypt, and has no standard extended key usage.
//
// The second condition detects Google's AK certificates, which have the extended key usage of an
// EK.
func isAKCertificate(c *x509.Certificate) bool {
	if hasExtKeyUsage(c, oidAKCertificate) && !hasExtKeyUsage(c, oidEKCertificate) {
		return true
	}
	return c.KeyUsage&(x509.KeyUsageDigitalSignature|ekKeyUsages) == x509.KeyUsageDigitalSignature && len(c.ExtKeyUsage) == 0
}

func hasExtKeyUsage(c *x509.Certificate, usage asn1.ObjectIdentifier) bool {
	return slices.ContainsFunc(c.UnknownExtKeyUsage, usage.Equal)
}

// extractTPMName returns the TPM manufacturer, model and version from the subjectAltName of c,
// which must have the extended key usage tcg-kp-EKCertificate.
//
// On success, it removes subjectAltName from c.UnhandledCriticalExtensions. Any other unhandled
// critical extension remains there and makes chain verification fail.
func extractTPMName(c *x509.Certificate) (tpmName, error) {
	if !hasExtKeyUsage(c, oidEKCertificate) {
		return tpmName{}, errors.New("lacks the extended key usage tcg-kp-EKCertificate")
	}
	for _, e := range c.Extensions {
		if e.Id.Equal(oidSubjectAltName) {
			name, err := parseTPMName(e.Value)
			if err != nil {
				return tpmName{}, fmt.Errorf("subjectAltName: %w", err)
			}
			c.UnhandledCriticalExtensions = slices.DeleteFunc(c.UnhandledCriticalExtensions, oidSubjectAltName.Equal)
			return name, nil
		}
	}
	return tpmName{}, errors.New("has no subjectAltName")
}
