// SPDX-License-Identifier: Apache-2.0

//go:build keylimeagent

package quickstart

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
)

// TestMigrateFromGeneratedCA follows the migration guide for a deployment with Keylime's own CA,
// mTLS on, and a self-signed agent certificate.
func TestMigrateFromGeneratedCA(t *testing.T) {
	s := newKeylimeEnv(t)
	s.startWithoutOmen("")
	n := s.addNode("node1")
	s.mustRun("ssh node1 install -d /var/lib/keylime/cv_ca && scp /var/lib/keylime/cv_ca/cacert.crt node1:/var/lib/keylime/cv_ca/")
	n.mustRun("chown -R keylime /var/lib/keylime/cv_ca")
	uuid := s.addAgentManually(n, "")
	n.mustRun(`cd /var/lib/keylime && [ "$(openssl x509 -in server-cert.crt -noout -subject_hash -issuer_hash | uniq | wc -l)" = 1 ]`)
	before := s.waitForAttestations(uuid)

	s.recordAttestations(uuid)
	s.followGuide(n, "Before you begin", "Describe your hosts", "Start from Keylime's generated CA", "Check the result")
	s.waitForAttestations(uuid)
	if gap := s.longestGap(); gap >= time.Minute {
		t.Errorf("attestation paused for %s", gap)
	}
	n.expect(0, "omen-agent verify")
	s.wantPoliciesEnforced(n, uuid, before)
}

// startWithoutOmen configures and starts Keylime as an administrator would without Omen. Both
// services listen on all addresses, and the tenant trusts the vendor of the software TPMs. edit is
// a sed script for the main configuration files.
func (s *keylimeEnv) startWithoutOmen(edit string) {
	s.t.Helper()
	s.mustRun(`sed -i -e 's/^ip = .*/ip = 0.0.0.0/' -e '` + edit + `' /etc/keylime/{verifier,registrar,tenant}.conf`)
	s.mustRun("mkdir -p /var/lib/keylime/tpm_cert_store && csplit -sz -f /var/lib/keylime/tpm_cert_store/vendor -b %d.pem vendor.pem /BEGIN/ '{*}'")
	s.startKeylime()
}

// tpmPolicy requires that PCR 15 is never extended.
const tpmPolicy = `{"15": ["0000000000000000000000000000000000000000000000000000000000000000"]}`

// addAgentManually starts the node's agent and adds it to the verifier with an inline runtime policy and
// a TPM policy. It returns the agent's UUID.
func (s *keylimeEnv) addAgentManually(n keylimeNode, settings string) (uuid string) {
	s.t.Helper()
	n.configureManually(settings)
	n.mustRun("systemctl enable --now keylime_agent.service")
	uuid = n.uuid()
	s.mustRun("keylime_tenant -c add -t " + hostAddress(n.name) + " --uuid " + uuid + " --runtime-policy policy.json --tpm_policy '" + tpmPolicy + "'")
	s.waitForAttestations(uuid)
	return uuid
}

// wantPoliciesEnforced checks that the agent still has its previous TPM policy, and that the
// verifier detects a violation of its runtime policy.
func (s *keylimeEnv) wantPoliciesEnforced(n keylimeNode, uuid string, before agentRecord) {
	s.t.Helper()
	n.violatePolicy()
	if after := s.waitForViolation(uuid); after.TPMPolicy != before.TPMPolicy {
		s.t.Errorf("the TPM policy changed from %s to %s", before.TPMPolicy, after.TPMPolicy)
	}
	s.waitForKeylimeState(n, "failing")
}

// followGuide runs the commands and writes the files in the given sections of the migration guide.
func (s *keylimeEnv) followGuide(n keylimeNode, sections ...string) {
	s.t.Helper()
	text, err := os.ReadFile(filepath.Join(s.tools.Module, "docs/keylime-migrate.md"))
	must.OK(s.t, err)
	// The test network has different addresses than the guide, and its TPMs are virtual.
	local := strings.NewReplacer("192.0.2.", "10.99.0.", "# omen init", "# omen init --virtual-roots vendor.pem")
	blocks := mdtest.Blocks(local.Replace(string(text)))
	for _, section := range sections {
		if !slices.ContainsFunc(blocks, func(b mdtest.Block) bool { return b.Section == section }) {
			s.t.Fatalf("the guide has no commands under %q", section)
		}
		for _, b := range blocks {
			switch {
			case b.Section != section:
			case b.Lang == "toml":
				s.WriteFile("/root/fleet.toml", b.Text)
			default:
				s.runConsoleBlock(n, b)
			}
		}
	}
}

// runConsoleBlock runs each command of a block in a terminal, and compares its output with the
// guide.
func (s *keylimeEnv) runConsoleBlock(n keylimeNode, b mdtest.Block) {
	s.t.Helper()
	machines := map[string]*debianHost{s.name: s.debianHost, n.name: n.debianHost}
	exchanges, err := mdtest.Exchanges(b.Text)
	must.OK(s.t, err)
	for _, e := range exchanges {
		output := machines[e.Host].runWithConfirmation(e.Command)
		s.t.Logf("%s# %s\n%s", e.Host, e.Command, output)
		if e.Shown == "" {
			continue
		}
		for _, difference := range mdtest.DifferentScreen(e.Shown, output) {
			s.t.Errorf("line %d: %s: %s", b.Line, e.Command, difference)
		}
	}
}

// recordAttestations logs the time of the agent's last successful attestation once a second.
func (s *keylimeEnv) recordAttestations(uuid string) {
	s.t.Helper()
	s.WriteFile("/root/record.sh", "while sleep 1; do\n"+getVerifierAgent+uuid+
		` | grep -oP '"last_successful_attestation": \K[1-9]\d*' >>/root/attestations`+"\ndone\n")
	s.mustRun("systemd-run --unit=record bash /root/record.sh")
	s.waitForSuccess("test -s attestations")
}

// longestGap stops the recording that recordAttestations started, and returns the longest time
// between two attestations.
func (s *keylimeEnv) longestGap() time.Duration {
	s.t.Helper()
	var longest, previous int
	for field := range strings.FieldsSeq(s.mustRun("systemctl stop record.service && cat attestations")) {
		timestamp, err := strconv.Atoi(field)
		must.OK(s.t, err)
		if previous != 0 {
			longest = max(longest, timestamp-previous)
		}
		previous = timestamp
	}
	s.t.Logf("the longest time between two attestations was %d s", longest)
	return time.Duration(longest) * time.Second
}
