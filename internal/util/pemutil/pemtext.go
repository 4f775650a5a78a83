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
	begin = "-----BEGIN "
	end   = "-----END "
	dash  = "-----"
)

// Certificates reads every certificate of a file; none is an error.
func Certificates(text []byte) ([]*x509.Certificate, error) {
	blocks, err := Blocks(text)
	var all []*x509.Certificate
	for n, der := range blocks {
		cert, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, fmt.Errorf("certificate %d: %w", n+1, err)
		}
		all = append(all, cert)
	}
	return all, err
}

// Blocks reads every certificate of a file as DER, and does not look into it; none is an
// error.
func Blocks(text []byte) ([][]byte, error) {
	if len(text) > 1 && text[0] == 0x30 && text[1] >= 0x80 { // a sequence in DER
		return [][]byte{text}, nil
	}
	rest, line := Plain(text), 1
	var all [][]byte
	for {
		before, behind, found := strings.Cut(rest, begin)
		line += strings.Count(before, "\n")
		if !found && len(all) == 0 {
			return nil, errors.New("it contains no certificate: there is no line " + begin + "CERTIFICATE" + dash)
		}
		if !found {
			return all, nil
		}
		der, length, err := block(begin + behind)
		if err != nil {
			return nil, fmt.Errorf("line %d: block %d %w", line, len(all)+1, err)
		}
		all = append(all, der)
		rest = behind[length-len(begin):]
		line += strings.Count(behind[:length-len(begin)], "\n")
	}
}

// block reads the block at the beginning of text, and returns its length.
func block(text string) (der []byte, length int, err error) {
	name, _, _ := strings.Cut(text[len(begin):], dash)
	if name != "CERTIFICATE" {
		return nil, 0, fmt.Errorf("is a %.40q: the file must only contain certificates", name)
	}
	last := end + name + dash
	at := strings.Index(text, last)
	if next := strings.Index(text[len(begin):], begin); at < 0 || next >= 0 && next+len(begin) < at {
		return nil, 0, errors.New("has no line " + last)
	}
	lines := strings.Fields(text[len(begin+name+dash):at]) // or what is left of them
	if der, err = base64.StdEncoding.DecodeString(strings.Join(lines, "")); err != nil {
		return nil, 0, errors.New("is damaged: its lines are not base64")
	}
	return der, at + len(last), nil
}

// Plain is a text in UTF-8 with the line ends of Unix, also where JSON wrote them, without the
// mark that editors of Windows put before it, and without white space around its lines.
func Plain(text []byte) string {
	lines := strings.Split(strings.NewReplacer("\r\n", "\n", "\r", "\n", `\n`, "\n").Replace(string(Unmarked(text))), "\n")
	for at := range lines {
		lines[at] = strings.TrimSpace(lines[at])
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
