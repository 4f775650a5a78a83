// SPDX-License-Identifier: Apache-2.0

package pemutil

import (
	"bytes"
	"crypto/x509"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"unicode/utf16"
)

const (
	beginPrefix = "-----BEGIN "
	endPrefix   = "-----END "
	dashes      = "-----"
)

// Certificates reads every certificate of a file; none is an error.
func Certificates(text []byte) ([]*x509.Certificate, error) {
	blocks, err := Blocks(text)
	var certs []*x509.Certificate
	for i, der := range blocks {
		cert, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, fmt.Errorf("certificate %d: %w", i+1, err)
		}
		certs = append(certs, cert)
	}
	return certs, err
}

// Blocks reads every certificate of a file as DER, and does not look into it; none is an
// error.
func Blocks(text []byte) ([][]byte, error) {
	if len(text) > 1 && text[0] == 0x30 && text[1] >= 0x80 { // a sequence in DER
		return [][]byte{text}, nil
	}
	rest, line := Plain(text), 1
	var blocks [][]byte
	for {
		before, after, found := strings.Cut(rest, beginPrefix)
		line += strings.Count(before, "\n")
		if !found && len(blocks) == 0 {
			return nil, errors.New("it contains no certificate: there is no line " + beginPrefix + "CERTIFICATE" + dashes)
		}
		if !found {
			return blocks, nil
		}
		der, length, err := decodeBlock(beginPrefix + after)
		if err != nil {
			return nil, fmt.Errorf("line %d: block %d %w", line, len(blocks)+1, err)
		}
		blocks = append(blocks, der)
		rest = after[length-len(beginPrefix):]
		line += strings.Count(after[:length-len(beginPrefix)], "\n")
	}
}

// decodeBlock reads the block at the beginning of text, and returns its length.
func decodeBlock(text string) (der []byte, length int, err error) {
	blockType, _, _ := strings.Cut(text[len(beginPrefix):], dashes)
	if blockType != "CERTIFICATE" {
		return nil, 0, fmt.Errorf("is a %.40q: the file must only contain certificates", blockType)
	}
	endLine := endPrefix + blockType + dashes
	endIndex := strings.Index(text, endLine)
	if nextBegin := strings.Index(text[len(beginPrefix):], beginPrefix); endIndex < 0 || nextBegin >= 0 && nextBegin+len(beginPrefix) < endIndex {
		return nil, 0, errors.New("has no line " + endLine)
	}
	lines := strings.Fields(text[len(beginPrefix+blockType+dashes):endIndex]) // or what is left of them
	if der, err = base64.StdEncoding.DecodeString(strings.Join(lines, "")); err != nil {
		return nil, 0, errors.New("is damaged: its lines are not base64")
	}
	return der, endIndex + len(endLine), nil
}

// Plain is a text in UTF-8 with the line ends of Unix, also where JSON wrote them, without the
// mark that editors of Windows put before it, and without white space around its lines.
func Plain(text []byte) string {
	lines := strings.Split(strings.NewReplacer("\r\n", "\n", "\r", "\n", `\n`, "\n").Replace(string(Unmarked(text))), "\n")
	for i := range lines {
		lines[i] = strings.TrimSpace(lines[i])
	}
	return strings.Join(lines, "\n")
}

// Unmarked is a text in UTF-8 without the mark before it that says how it is encoded.
func Unmarked(text []byte) []byte {
	var order binary.ByteOrder
	switch {
	case bytes.HasPrefix(text, []byte{0xff, 0xfe}):
		order = binary.LittleEndian
	case bytes.HasPrefix(text, []byte{0xfe, 0xff}):
		order = binary.BigEndian
	default:
		return bytes.TrimPrefix(text, []byte("\ufeff"))
	}
	var units []uint16
	for text = text[2:]; len(text) > 1; text = text[2:] {
		units = append(units, order.Uint16(text))
	}
	return []byte(string(utf16.Decode(units)))
}
