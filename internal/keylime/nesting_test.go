// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"strings"
	"testing"
)

func TestParseTOMLRefusesDeepNesting(t *testing.T) {
	_, err := parseTOML("[agent" + strings.Repeat(".a", 2000) + "]\n")
	if err == nil || err.Error() != "line 1: more than 8 nested tables or lists" {
		t.Errorf("%.200v", err)
	}
}
