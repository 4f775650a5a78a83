// SPDX-License-Identifier: Apache-2.0

package verify

import (
	"encoding/asn1"
	"encoding/hex"
	"errors"
	"strings"
	"unicode"
	"unicode/utf8"
)

// OIDs of the TPM attributes in the directoryName of a subjectAltName (TCG EK Credential Profile
// 2.6, 3.2.9).
var (
	oidTPMManufacturer = asn1.ObjectIdentifier{2, 23, 133, 2, 1}
	oidTPMModel        = asn1.ObjectIdentifier{2, 23, 133, 2, 2}
	oidTPMVersion      = asn1.ObjectIdentifier{2, 23, 133, 2, 3}
)

// maxAttributeLength is the number of characters to which an attribute value is truncated.
const maxAttributeLength = 64

// tpmName holds the attributes with which an EK certificate describes its TPM.
type tpmName struct{ manufacturer, model, firmware string }

// attributeSET is a RelativeDistinguishedName. encoding/asn1 treats it as a SET OF because the
// type's name ends in "SET".
type attributeSET []struct {
	Type  asn1.ObjectIdentifier
	Value asn1.RawValue
}

// parseTPMName parses the GeneralNames of a subjectAltName extension (RFC 5280, 4.2.1.6). There
// must be exactly one directoryName, and it must contain each of the three TPM attributes exactly
// once. Other name forms and other attributes are ignored.
func parseTPMName(extension []byte) (name tpmName, err error) {
	var names []asn1.RawValue
	if err = unmarshalAll(extension, &names); err != nil {
		return name, err
	}
	found := false
	for _, n := range names {
		if n.Class != asn1.ClassContextSpecific || n.Tag != 4 {
			continue
		}
		if found {
			return name, errors.New("has more than one directoryName")
		}
		found = true
		var rdns []attributeSET
		if err = unmarshalAll(n.Bytes, &rdns); err != nil {
			return name, err
		}
		if name, err = tpmNameFromRDNs(rdns); err != nil {
			return name, err
		}
	}
	if !found {
		return name, errors.New("has no directoryName")
	}
	return name, nil
}

func tpmNameFromRDNs(rdns []attributeSET) (name tpmName, err error) {
	for _, rdn := range rdns {
		for _, a := range rdn {
			var field *string
			switch {
			case a.Type.Equal(oidTPMManufacturer):
				field = &name.manufacturer
			case a.Type.Equal(oidTPMModel):
				field = &name.model
			case a.Type.Equal(oidTPMVersion):
				field = &name.firmware
			default:
				continue
			}
			if *field != "" {
				return name, errors.New("has a TPM attribute twice")
			}
			if *field, err = attributeString(a.Value); err != nil {
				return name, err
			}
		}
	}
	if name.manufacturer == "" || name.model == "" || name.firmware == "" {
		return name, errors.New("lacks the manufacturer, model or version of the TPM")
	}
	name.manufacturer = decodeManufacturer(name.manufacturer)
	name.firmware = decodeFirmwareVersion(name.firmware)
	return name, nil
}

func unmarshalAll(der []byte, dst any) error {
	rest, err := asn1.Unmarshal(der, dst)
	if err == nil && len(rest) != 0 {
		err = errors.New("has trailing bytes")
	}
	return err
}

// attributeString returns the sanitized value of an attribute, which must be a UTF8String,
// PrintableString or IA5String.
func attributeString(v asn1.RawValue) (string, error) {
	if v.Class == asn1.ClassUniversal {
		switch v.Tag {
		case asn1.TagUTF8String, asn1.TagPrintableString, asn1.TagIA5String:
			return sanitize(string(v.Bytes), maxAttributeLength), nil
		}
	}
	return "", errors.New("has a TPM attribute that is not a string")
}

// decodeManufacturer decodes "id:" followed by the hex encoding of a four-character ASCII ID from
// the TCG Vendor ID Registry. For example, "id:53544D20" becomes "STM". Any other value is returned
// unchanged.
func decodeManufacturer(value string) string {
	digits, found := strings.CutPrefix(value, "id:")
	ascii, err := hex.DecodeString(digits)
	name := strings.Trim(string(ascii), " \x00")
	isAlphanumeric := func(r rune) bool { return r < 0x80 && (unicode.IsLetter(r) || unicode.IsDigit(r)) }
	if !found || err != nil || len(ascii) != 4 || name == "" || strings.TrimFunc(name, isAlphanumeric) != "" {
		return value
	}
	return name
}

// decodeFirmwareVersion returns the hex digits that follow "id:", in lower case. It does not
// interpret them, because their meaning depends on the vendor. Any other value is returned
// unchanged.
func decodeFirmwareVersion(value string) string {
	digits, found := strings.CutPrefix(value, "id:")
	if _, err := hex.DecodeString(digits); !found || err != nil {
		return value
	}
	return strings.ToLower(digits)
}

// sanitize replaces unprintable characters with U+FFFD and truncates s to limit characters.
func sanitize(s string, limit int) string {
	count := 0
	return strings.Map(func(r rune) rune {
		count++
		switch {
		case count > limit:
			return -1
		case unicode.IsPrint(r):
			return r
		default:
			return utf8.RuneError
		}
	}, s)
}
