// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/testutil/baostub"
)

func TestDomainFlagRejectsInvalidNames(t *testing.T) {
	for arg, want := range map[string]string{
		"*.example.test": "is a wildcard", "10.0.0.1": "is an IP address", "https://example.test": "not a DNS name", ".example.test": "not a DNS name",
	} {
		var output strings.Builder
		if code := run(t.Context(), []string{"init", "--domain", arg}, nil, &output, &output); code != exitUsage || !strings.Contains(output.String(), want) {
			t.Errorf("--domain %s ends with code %d and says %s", arg, code, &output)
		}
	}
}

func TestInitSuggestsAutoUnseal(t *testing.T) {
	for seal, want := range map[string]bool{"shamir": true, "static": false} {
		var out strings.Builder
		printInitResult(&out, initOutput{Seal: seal})
		if strings.HasSuffix(out.String(), ": omen auto-unseal\n") != want {
			t.Errorf("with the seal %s it says\n%s", seal, &out)
		}
	}
}

func TestRotationNamesRestrictionAsCause(t *testing.T) {
	var out strings.Builder
	printPendingHosts(&out, &setup.Rotation{Hosts: 1, LaggingHosts: []setup.LaggingHost{{Host: "web", State: "active", Restricted: true}}}, nil)
	baostub.CheckText(t, out.String(), "it is restricted", "omen-agent renew")
}
