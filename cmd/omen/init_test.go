// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/testutil/must"
)

func TestSampleFleetFileIsValidAndSuitsTheCAs(t *testing.T) {
	for want, keylimeCA := range map[string]*joindoc.Mount{"nginx = ": nil, "attest = true": {Path: "pki_keylime"}} {
		document := joindoc.Document{Addresses: []string{"https://bao.example.test:8200"}, KeylimeClients: keylimeCA}
		sample := strings.Join(sampleFleetFile(document), "\n")
		if !strings.Contains(sample, want) {
			t.Errorf("the sample lacks %q:\n%s", want, sample)
		}
		must.Get(fleet.Parse("fleet.toml", []byte(sample)))(t)
	}
}
