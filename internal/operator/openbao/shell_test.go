// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"os"
	"strings"
	"testing"
)

func TestHintsNameStepThatWorksInCallersShell(t *testing.T) {
	const profile, export = "export BAO_ADDR=https://bao:8200\nexport BAO_TOKEN_PATH=/run/openbao-token\n", "export it"
	for name, tc := range map[string]struct {
		shell          shell
		address, token string
	}{
		"no profile":             {shell{isRoot: true}, export, ""},
		"unrelated profile":      {shell{isRoot: true, profile: "complete -C bao bao"}, export, ""},
		"root without variables": {shell{isRoot: true, profile: profile}, profileStep, profileStep},
		"root after a reboot":    {shell{isRoot: true, profile: profile, hasTokenPath: true}, profileStep, ""},
		"another user":           {shell{profile: profile}, profileStep, ""},
		"sudo":                   {shell{isRoot: true, isSudo: true, profile: profile}, sudoStep, sudoStep},
		"sudo without a profile": {shell{isRoot: true, isSudo: true}, sudoStep + "\nThat shell needs BAO_ADDR: " + export, sudoStep},
	} {
		if got := tc.shell.addressStep(export); got != tc.address {
			t.Errorf("%s: the step for the address is %q", name, got)
		}
		if got, _, _ := strings.Cut(tc.shell.tokenStep(), "\n"); got != tc.token {
			t.Errorf("%s: the step for the token is %q", name, got)
		}
	}
}

func TestShellOpenedBySudoIsOrdinaryShell(t *testing.T) {
	for command, want := range map[string]bool{os.Args[0] + " init": true, "/bin/bash": false, "": false} {
		t.Setenv("SUDO_COMMAND", command)
		if currentShell().isSudo != want {
			t.Errorf("SUDO_COMMAND=%s: want %t", command, want)
		}
	}
}
