// SPDX-License-Identifier: Apache-2.0

//go:build long || keylimeagent

package quickstart

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"funlab.casa/omen/internal/testutil/must"
)

// noMTLSConfig configures a Keylime agent to serve plain HTTP.
const noMTLSConfig = "enable_agent_mtls = false\nenable_insecure_payload = true\n"

// configureWithoutOmen makes both servers listen on all addresses, and makes the tenant trust the vendor
// of the software TPMs. edit is a sed script for the main configuration files.
func (e *keylimeEnv) configureWithoutOmen(edit string) {
	e.t.Helper()
	e.mustRun(`sed -i -e 's/^ip = .*/ip = 0.0.0.0/' -e '` + edit + `' /etc/keylime/{verifier,registrar,tenant}.conf`)
	e.mustRun("mkdir -p /var/lib/keylime/tpm_cert_store && csplit -sz -f /var/lib/keylime/tpm_cert_store/vendor -b %d.pem vendor.pem /BEGIN/ '{*}'")
}

// startServersByHand starts the servers with nohup. A scope stands in for the administrator's login.
func (e *keylimeEnv) startServersByHand() {
	e.t.Helper()
	for _, server := range []struct{ program, port string }{{"keylime_verifier", "8881"}, {"keylime_registrar", "8891"}} {
		e.mustRun("systemd-run --quiet --scope sh -c 'nohup " + server.program + " >>/var/log/keylime-by-hand.log 2>&1 &'")
		e.waitForSuccess("tail /var/log/keylime-by-hand.log; ss -Hltn | grep -q :" + server.port)
	}
}

// editMainFile backs up a file in /etc/keylime, and overwrites its settings with those of the
// legacy deployment in testnet's testdata.
func (e *keylimeEnv) editMainFile(h *debianHost, name string) {
	edits, err := os.ReadFile(filepath.Join(e.tools.Module, "internal/testutil/testnet/testdata/seed", name))
	must.OK(e.t, err)
	command := "sed -i.backup-20260210"
	for line := range strings.SplitSeq(string(edits), "\n") {
		if key, _, isSetting := strings.Cut(line, " = "); isSetting {
			command += " -e 's|^" + key + " =.*|" + line + "|'"
		}
	}
	h.mustRun(command + " /etc/keylime/" + name)
}

// recordAttestations logs the time of the agent's last successful attestation once a second.
func (e *keylimeEnv) recordAttestations(uuid string) {
	e.t.Helper()
	e.WriteFile("/root/record.sh", "while sleep 1; do\n"+verifierAgentCommand+uuid+
		` | grep -oP '"last_successful_attestation": \K[1-9]\d*' >>/root/attestations`+"\ndone\n")
	e.mustRun("systemd-run --unit=record bash /root/record.sh")
	e.waitForSuccess("test -s attestations")
}

// longestAttestationGap stops the recording that recordAttestations started, and returns the longest time
// between two attestations.
func (e *keylimeEnv) longestAttestationGap() time.Duration {
	e.t.Helper()
	var longest, previous int
	for field := range strings.FieldsSeq(e.mustRun("systemctl stop record.service && cat attestations")) {
		timestamp, err := strconv.Atoi(field)
		must.OK(e.t, err)
		if previous != 0 {
			longest = max(longest, timestamp-previous)
		}
		previous = timestamp
	}
	e.t.Logf("the longest time between two attestations was %d s", longest)
	return time.Duration(longest) * time.Second
}
