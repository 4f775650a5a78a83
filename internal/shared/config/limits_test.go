// SPDX-License-Identifier: Apache-2.0

package config

import (
	"fmt"
	"strings"
	"testing"
)

func TestLoadRefusesDeepNesting(t *testing.T) {
	_, err := parse("agent.toml", []byte("["+strings.Repeat("a.", 2000)+"a]\n"))
	if err == nil || err.Error() != "agent.toml:1: more than 8 nested tables or lists" {
		t.Errorf("%.200v", err)
	}
}

func TestDecodeReportsOnlyTheFirstUnknownKeys(t *testing.T) {
	var text strings.Builder
	for i := range 2 * maxUnknownKeys {
		fmt.Fprintf(&text, "key%d = 1\n", i)
	}
	_, errs, err := decode("agent.toml", []byte(text.String()))
	if err != nil || len(errs) != maxUnknownKeys {
		t.Errorf("%v, %v", err, errs)
	}
}

func TestFarTooManyCertificatesGiveOneError(t *testing.T) {
	_, errs := parsePartial("agent.toml", []byte(strings.Repeat("[[certificate]]\n", 100)))
	if len(errs) != 1 || errs[0].Error() != "agent.toml:17: too many certificates: 100" {
		t.Errorf("%.300v", errs)
	}
}
