// SPDX-License-Identifier: Apache-2.0

package attest

import (
	"bytes"
	"encoding/asn1"
	"encoding/binary"
	"errors"
	"fmt"
)

// CutCertificate returns the first DER certificate in nv, and the bytes that follow it. nv holds
// the contents of an NV index, or a file copied from such an index. CutCertificate does not parse
// the certificate's fields.
//
// Some vendors wrap the certificate in an OCTET STRING. Others prefix it with a header: 0x1001,
// type 0, and a two-byte length (TCG PC Client Specific Implementation Specification for
// Conventional BIOS 1.21, section 7.4.5). CutCertificate removes both the wrapper and the header.
func CutCertificate(nv []byte) (der, rest []byte, err error) {
	if len(nv) > 5 && bytes.HasPrefix(nv, []byte{0x10, 0x01, 0x00}) {
		end := 5 + int(binary.BigEndian.Uint16(nv[3:5]))
		if end > len(nv) {
			return nil, nil, errors.New("TCG header says more bytes than there are")
		}
		der, _, err = cutSequence(nv[5:end])
		return der, nv[end:], err
	}
	return cutSequence(nv)
}

func cutSequence(b []byte) (der, rest []byte, err error) {
	var object asn1.RawValue
	rest, err = asn1.Unmarshal(b, &object)
	if err == nil && object.Class == asn1.ClassUniversal && object.Tag == asn1.TagOctetString && !object.IsCompound {
		_, err = asn1.Unmarshal(object.Bytes, &object)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("not a certificate: %w", err)
	}
	if object.Class != asn1.ClassUniversal || object.Tag != asn1.TagSequence || !object.IsCompound {
		return nil, nil, errors.New("not a certificate")
	}
	return object.FullBytes, rest, nil
}

// TrimPadding removes the leading 0x00 and 0xff bytes from b. Vendors pad NV indices with these
// bytes.
func TrimPadding(b []byte) []byte { return bytes.TrimLeft(b, "\x00\xff") }
