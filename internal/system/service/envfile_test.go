// SPDX-License-Identifier: Apache-2.0

package service

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/system/account"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/safefs"
)

func TestEnvFileRevealsOnlyCheckedSettings(t *testing.T) {
	path := filepath.Join(t.TempDir(), "env")
	for line, want := range map[string]string{
		"KEYLIME_VERIFIER_IP=0.0.0.0":                  "KEYLIME_VERIFIER_IP=0.0.0.0",
		`  KEYLIME_VERIFIER_IP = "[2001:db8::1]"`:      "KEYLIME_VERIFIER_IP=[2001:db8::1]",
		"KEYLIME_REGISTRAR_TLS_PORT='8891'\r":          "KEYLIME_REGISTRAR_TLS_PORT=8891",
		`KEYLIME_VERIFIER_IP=192.0.\`:                  "KEYLIME_VERIFIER_IP=",
		`KEYLIME_VERIFIER_IP="192.0.`:                  "KEYLIME_VERIFIER_IP=",
		"KEYLIME_VERIFIER_SERVER_KEY_PASSWORD=hunter2": "KEYLIME_VERIFIER_SERVER_KEY_PASSWORD=",
		"KEYLIME_VERIFIER_IP=0.0.0.0  # hunter2":       "KEYLIME_VERIFIER_IP=0.0.0.0 #",
		`KEYLIME_VERIFIER_IP="0.0.0.0"# all`:           "KEYLIME_VERIFIER_IP=0.0.0.0 #",
		`KEYLIME_VERIFIER_IP="0.0.0.0 # all"`:          "KEYLIME_VERIFIER_IP= #",
		"KEYLIME_VERIFIER_PORT=8881 ; default":         "KEYLIME_VERIFIER_PORT=8881 ;",
		"KEYLIME_VERIFIER_SERVER_KEY_PASSWORD=a#b":     "KEYLIME_VERIFIER_SERVER_KEY_PASSWORD=",
		"OTHER=1\rKEYLIME_VERIFIER_TLS_DIR=/x":         "OTHER= KEYLIME_VERIFIER_TLS_DIR=",
		"KEYLIME_AGENT_CONFIG=/srv/agent.conf":         "KEYLIME_AGENT_CONFIG=/srv/agent.conf",
		"KEYLIME_AGENT_TPM_HASH_ALG=sha1":              "KEYLIME_AGENT_TPM_HASH_ALG=sha1",
		"KEYLIME_AGENT_TPM_OWNERPASSWORD=hunter2":      "KEYLIME_AGENT_TPM_OWNERPASSWORD=",
		"OTHER_PORT=1":                  "OTHER_PORT=",
		"KEYLIME_VERIFIER_TLS_DIR=":     "KEYLIME_VERIFIER_TLS_DIR=",
		"# KEYLIME_VERIFIER_IP=0.0.0.0": "",
	} {
		must.OK(t, os.WriteFile(path, []byte(line+"\n"), 0o600))
		if got := strings.Join(must.Get(envFileVariables([][]any{{path, false}}))(t), " "); got != want {
			t.Errorf("%q: got %q, want %q", line, got, want)
		}
	}
}

func TestUnitRefusesOversizedEnvFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "env")
	properties := map[string]any{"EnvironmentFiles": [][]any{{path, false}}}
	const variable = "\nKEYLIME_VERIFIER_TLS_DIR="
	text := strings.Repeat("#", maxEnvFileSize-len(variable)) + variable
	unit := &Unit{name: "keylime_verifier.service"}

	must.OK(t, os.WriteFile(path, []byte(text), 0o600))
	must.OK(t, unit.load(account.ForRoot("/"), properties))
	if got := strings.Join(unit.env, " "); got != "KEYLIME_VERIFIER_TLS_DIR=" {
		t.Errorf("got the variables %q", got)
	}

	must.OK(t, os.WriteFile(path, []byte("#"+text), 0o600))
	if err := unit.load(account.ForRoot("/"), properties); !errors.Is(err, safefs.ErrTooLarge) || !strings.Contains(err.Error(), path) {
		t.Errorf("got %v", err)
	}
}
