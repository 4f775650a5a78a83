// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"strings"
	"testing"
)

func TestParseRefusesDeepNesting(t *testing.T) {
	_, err := Parse(strings.Repeat("a.", 2000) + "a = 1\n")
	if err == nil || err.Error() != "line 1: more than 8 nested tables or lists" {
		t.Errorf("%.200v", err)
	}
}
