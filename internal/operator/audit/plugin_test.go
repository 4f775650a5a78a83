// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"fmt"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/baostub"
)

func TestChecksumCheckResolvesLatestPluginVersion(t *testing.T) {
	stub := baostub.Start(t)
	for running, want := range map[string]string{
		"v0.2.0": "the plugin catalog does not list tpm v0.2.0",
		"":       "cannot check the plugin binary",
	} {
		a := &auditor{bao: stub.Client}
		a.checkChecksum(openbao.Mount{Type: "tpm", Version: "latest", RunningVersion: running}, nil)
		baostub.CheckText(t, fmt.Sprint(a.result.Findings, a.result.Notes), want, "semantic version")
	}
}
