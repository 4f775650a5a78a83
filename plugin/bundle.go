// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"regexp"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/verify"
)

// missingNewlineRegexp matches the end of a PEM certificate that is not followed by a newline, as
// happens when files are concatenated.
var missingNewlineRegexp = regexp.MustCompile(`(-----END CERTIFICATE-----)(\S)`)

// parsePEMBundle normalizes and validates a PEM bundle from an operator. If the input is not a PEM
// bundle, the error says what it looks like instead.
//
// The bundle is validated without the built-in roots. Together with them, input that contains no
// certificate would pass.
func parsePEMBundle(name, text string) (string, error) {
	text = missingNewlineRegexp.ReplaceAllString(stripWindowsEncoding(text), "$1\n$2")
	switch {
	case len(text) > maxBundleSize:
		return "", userErrorf("%s is too long: at most %d bytes", name, maxBundleSize)
	case strings.TrimSpace(text) == "":
		return text, nil
	case strings.ContainsRune(text, '\ufffd') && !strings.Contains(text, "-----BEGIN "):
		return "", userErrorf("%s is not PEM but looks like DER. Convert it: openssl x509 -inform der -in FILE", name)
	case !strings.Contains(text, "-----BEGIN "):
		return "", userErrorf("%s contains no certificate: expected PEM with -----BEGIN CERTIFICATE-----", name)
	}
	var roots map[attest.EKClass][]byte
	var intermediates []byte
	if name == "ek_intermediates" {
		intermediates = []byte(text)
	} else {
		roots = map[attest.EKClass][]byte{attest.ClassHardware: []byte(text)}
	}
	if _, err := verify.ParseRoots(roots, intermediates); err != nil {
		// Drop the error's prefix. It names the EK class, which is only a placeholder here.
		_, cause, _ := strings.Cut(err.Error(), ": ")
		return "", userErrorf("%s: %s", name, cause)
	}
	return text, nil
}
