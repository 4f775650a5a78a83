// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"fmt"
	"testing"
)

func TestUncertifiedPrefixRequiresTPMID(t *testing.T) {
	s := compileSchema(t)
	for value, valid := range map[string]bool{
		"uncertified:" + testTPMID("a"): true, "uncertified:": false, "uncertified": false,
		"uncertified:uncertified:" + testTPMID("a"): false, "certified:" + testTPMID("a"): false,
	} {
		text := fmt.Sprintf("%s[host.a]\ntpm = %q\n", serverLine, value)
		_, parseErr := Parse("fleet.toml", []byte(text))
		schemaErr := validateWithSchema(t, s, text)
		if (parseErr == nil) != valid || (schemaErr == nil) != valid {
			t.Errorf("%s: parser: %v; schema: %v", value, parseErr, schemaErr)
		}
	}
}
