// SPDX-License-Identifier: Apache-2.0

package config

import (
	"strings"
	"testing"
)

func TestProfileRefusesDeepNesting(t *testing.T) {
	_, err := parseProgram("shop.toml", []byte("# shop\n["+strings.Repeat("a.", 2000)+"a]\n"))
	if err == nil || err.Error() != "shop.toml:2: more than 8 nested tables or lists" {
		t.Errorf("%.200v", err)
	}
}
