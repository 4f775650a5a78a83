// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"testing"

	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/internal/operator/health"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/operator/rollout"
	"funlab.casa/omen/internal/operator/snapshot"
)

func TestNewShellGetsAddressBeforeLogin(t *testing.T) {
	for _, variable := range []string{"ADDR", "AGENT_ADDR", "CACERT", "TOKEN", "TOKEN_PATH", "CONFIG_PATH"} {
		t.Setenv("BAO_"+variable, "")
		t.Setenv("VAULT_"+variable, "")
	}
	t.Setenv("HOME", t.TempDir())
	code, _, stderr := runOmen(t, "status", "-f", writeFleet(t, smallFleet)) // without a token, omen sends no request
	_, rest, _ := strings.Cut(stderr, "export BAO_ADDR=https://bao.example.test:8200")
	if code != exitOther || !strings.Contains(rest, "bao login") {
		t.Errorf("exit code %d: %s", code, stderr)
	}
}

func TestValidateWarnsAboutUndefinedProfiles(t *testing.T) {
	for key, want := range map[string]string{"hostname": "use address", "apache2": "did you mean apache?", "grafana": "[profile.grafana]"} {
		if code, _, stderr := runOmen(t, "validate", "-f", writeFleet(t, smallFleet+key+" = 'a.test'\n")); code != 0 || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit code %d: %s", key, code, stderr)
		}
	}
}

func TestPackageIsNotTakenForHost(t *testing.T) {
	t.Setenv("BAO_ADDR", "not an address")
	if code, _, stderr := runOmen(t, "apply", "-f", writeFleet(t, smallFleet), "omen-agent_arm64.deb"); code != exitUsage || !strings.Contains(stderr, "--package FILE --package") {
		t.Errorf("exit code %d: %s", code, stderr)
	}
}

func TestBaselineMismatchIsListedBelowTable(t *testing.T) {
	for check, want := range map[bootpolicy.Check]string{bootpolicy.PCRValues: "boot: allowed (PCRs match no baseline)", bootpolicy.SecureBoot: ""} {
		h := &snapshot.Host{WouldRefuse: []string{string(check)}}
		if got := strings.Join(attentionLines(h), "\n"); got != want {
			t.Errorf("%s: got %q", check, got)
		}
	}
}

func TestHostsShareOneRenewCommand(t *testing.T) {
	var out strings.Builder
	printStatus(&out, &health.Report{Findings: []*health.Finding{{Host: "a", Command: "omen renew a"}, {Host: "b", Command: "omen renew b"}}})
	if !strings.HasSuffix(out.String(), "Run: omen renew a b\n") {
		t.Error(out.String())
	}
}

func TestUnitOfTwoCertificatesIsStartedOnce(t *testing.T) {
	var output strings.Builder
	printHostResult(&output, &rollout.Result{Host: "bao", Served: []remote.InstalledCertificate{
		{Certificate: "verifier", StartedUnit: "keylime_verifier.service"},
		{Certificate: "verifier-client", StartedUnit: "keylime_verifier.service"},
	}})
	if strings.Count(output.String(), "started keylime_verifier.service") != 1 {
		t.Errorf("got:\n%s", &output)
	}
}
