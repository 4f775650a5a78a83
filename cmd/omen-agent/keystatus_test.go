// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/agent"
)

func TestPrintKeyStatus(t *testing.T) {
	for want, k := range map[string]agent.KeyStatus{
		"key           x none sealed from the next renewal on\n":          {Configured: "sealed"},
		"key           x file\n":                                          {Mode: "file", Configured: "file"},
		"key           x file sealed from the next renewal on\n":          {Mode: "file", Configured: "sealed"},
		"key           x file auto: this host cannot do better\n":         {Mode: "file", Configured: "auto", Reason: "this host cannot do better"},
		"key           x tpm\n":                                           {Mode: "tpm", Configured: "auto"},
		"key           x sealed PCR 4,7 of sha256, announced states: 1\n": {Mode: "sealed", Configured: "sealed", Policy: &agent.KeyPolicy{Bank: "sha256", PCRs: []int{4, 7}, Announced: 1}},
		"key           x sealed in any state of the machine; not unsealed since boot (run\n              omen-agent unseal)\n": {Mode: "sealed", Configured: "sealed", NotUnsealed: true, Policy: &agent.KeyPolicy{}},
		"key           x sealed not a sealed key\n": {Mode: "sealed", Configured: "sealed", Problem: "not a sealed\nkey"},
	} {
		var out strings.Builder
		printKeyStatus(columnWriter{w: &out}, "x", k)
		if out.String() != want {
			t.Errorf("%q, want %q", out.String(), want)
		}
	}
	var out strings.Builder
	printTPMKeyLimitations(columnWriter{w: &out}, []agent.TPMKeyLimitation{{Service: "keylime_agent.service", Reason: "it is\x1b so"}})
	if got := out.String(); got != "no TPM keys   keylime_agent.service it is\uFFFD so\n" {
		t.Errorf("%q", got)
	}
}

// If the renewal after an announcement fails, the current keys are unchanged. The error must still
// state that the announcement was stored or removed.
func TestResealErrorMentionsAnnouncement(t *testing.T) {
	renewErr := errors.New("no server")
	for _, tc := range []struct {
		command    announceCommand
		wantPrefix string
	}{
		{announceCommand{Values: []string{"7=00"}}, "stored the announcement"},
		{announceCommand{Clear: true}, "removed the announcements"},
	} {
		if err := tc.command.wrapResealError(renewErr); !errors.Is(err, renewErr) || !strings.HasPrefix(err.Error(), tc.wantPrefix) {
			t.Errorf("%+v: %v", tc.command, err)
		}
	}
}
