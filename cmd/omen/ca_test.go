// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"testing"
)

func TestDomainFlag(t *testing.T) {
	for word, want := range map[string]string{
		"*.example.test": "is a pattern", "10.0.0.1": "is an address", "https://example.test": "not a DNS name", ".example.test": "not a DNS name",
	} {
		var said strings.Builder
		if code := run(t.Context(), []string{"init", "--domain", word}, nil, &said, &said); code != exitUsage || !strings.Contains(said.String(), want) {
			t.Errorf("--domain %s ends with code %d and says %s", word, code, &said)
		}
	}
}

func TestInitSuggestsAutoUnseal(t *testing.T) {
	for seal, want := range map[string]bool{"shamir": true, "static": false} {
		var out strings.Builder
		if readyText(&out, readiness{Seal: seal}); strings.HasSuffix(out.String(), ": omen auto-unseal\n") != want {
			t.Errorf("with the seal %s it says\n%s", seal, &out)
		}
	}
}
