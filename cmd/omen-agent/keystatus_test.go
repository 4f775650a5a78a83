// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/agent"
)

func TestPrintKeyStatus(t *testing.T) {
	const nextLine = "\n              "
	for _, tc := range []struct {
		key  agent.KeyStatus
		want string
	}{
		{agent.KeyStatus{Configured: "sealed"}, "not installed" + nextLine + "the next key will be sealed to the TPM"},
		{agent.KeyStatus{Mode: "file", Configured: "file"}, "stored in a regular file"},
		{agent.KeyStatus{Mode: "file", Configured: "sealed"}, "stored in a regular file" + nextLine + "the next key will be sealed to the TPM"},
		{agent.KeyStatus{Mode: "file", Configured: "auto", Reason: "it is\x1b so"}, "stored in a regular file" + nextLine + "chosen by key = \"auto\": it is\uFFFD so"},
		{agent.KeyStatus{Mode: "tpm", Configured: "auto"}, "kept inside the TPM"},
		{
			agent.KeyStatus{Mode: "sealed", Configured: "auto", Reason: "no key in the TPM", Policy: &agent.KeyPolicy{Bank: "sha256", PCRs: []int{7}}},
			"sealed to the TPM (PCR 7)",
		},
		{
			agent.KeyStatus{Mode: "sealed", Configured: "sealed", Policy: &agent.KeyPolicy{Bank: "sha384", PCRs: []int{4, 7}, Announced: 1}},
			"sealed to the TPM (PCR 4,7 of sha384, plus 1 prepared state)",
		},
		{
			agent.KeyStatus{Mode: "sealed", Configured: "sealed", NotUnsealed: true, Policy: &agent.KeyPolicy{}},
			"sealed to the TPM (any boot state)" + nextLine + `not unsealed since the last boot: run "omen-agent unseal"`,
		},
		{agent.KeyStatus{Mode: "sealed", Configured: "sealed", Problem: "not a sealed\nkey"}, "sealed to the TPM" + nextLine + "not a sealed key"},
	} {
		var out strings.Builder
		printKeyStatus(columnWriter{w: &out}, tc.key)
		if want := "key           " + tc.want + "\n"; out.String() != want {
			t.Errorf("%q, want %q", out.String(), want)
		}
	}
}

// If the renewal after an announcement fails, the current keys are unchanged. The error must still
// state that the announcement was stored or removed.
func TestResealErrorMentionsAnnouncement(t *testing.T) {
	renewErr := errors.New("no server")
	for _, tc := range []struct {
		command    prepareUpdateCommand
		wantPrefix string
	}{
		{prepareUpdateCommand{Values: []string{"7=00"}}, "stored the prepared state"},
		{prepareUpdateCommand{Clear: true}, "removed the prepared states"},
	} {
		if err := tc.command.wrapResealError(renewErr); !errors.Is(err, renewErr) || !strings.HasPrefix(err.Error(), tc.wantPrefix) {
			t.Errorf("%+v: %v", tc.command, err)
		}
	}
}
