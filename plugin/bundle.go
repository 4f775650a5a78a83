// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"regexp"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/verify"
)

// missingNewlineRegexp is where two PEM files meet, of which the first had no newline at its end.
var missingNewlineRegexp = regexp.MustCompile(`(-----END CERTIFICATE-----)(\S)`)

// parsePEMBundle takes a PEM bundle as an operator gives it, and says what else it is. It is
// judged alone: beside the built-in roots, a text that adds nothing would pass.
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
	roots, intermediates := map[attest.EKClass][]byte{attest.ClassHardware: []byte(text)}, []byte(nil)
	if name == "ek_intermediates" {
		roots, intermediates = nil, []byte(text)
	}
	if _, err := verify.ParseRoots(roots, intermediates); err != nil {
		_, cause, _ := strings.Cut(err.Error(), ": ") // whose class is our own word here
		return "", userErrorf("%s: %s", name, cause)
	}
	return text, nil
}
