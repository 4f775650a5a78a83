// SPDX-License-Identifier: Apache-2.0

//go:build keylimeagent

package quickstart

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// serverFleet is the part of fleet.toml that all tests with Rust agents share.
const serverFleet = `server = "https://bao.example.test:8200"

[host.bao]
address    = "10.99.0.2"
verifier   = ["verifier.example.test"]
registrar  = ["registrar.example.test"]
tenant     = ["tenant.example.test"]
quarantine = true
`

// stateInvalidQuote is the operational_state of an agent that has failed attestation.
const stateInvalidQuote = 9

// A keylimeSite is the machine bao. It runs OpenBao and Keylime's verifier, registrar and tenant,
// and the operator works on it.
type keylimeSite struct {
	*machine
	tools  testnet.Tools
	sshKey string // the operator's public key
}

// newKeylimeSite boots bao with Omen's packages and Keylime's stock configuration. Keylime does not
// run yet, and omen init has not run. The file policy.json holds a runtime policy.
func newKeylimeSite(t *testing.T) *keylimeSite {
	t.Helper()
	runtime.LockOSThread() // the machines are killed when this thread exits
	rustAgents(t)
	tools, err := testnet.FindTools()
	must.OK(t, err)
	layBridge(t)
	private, public := keyPair(t)
	s := &keylimeSite{machine: newServer(t, tools, private, tools.Venv), tools: tools, sshKey: public}
	logOnFailure(s.machine)
	must.OK(t, s.RootFS().LayKeylime(tools.Venv))
	s.WriteFile("/root/policy.json", runtimePolicy(t))
	s.types("systemd-sysusers; systemd-tmpfiles --create keylime.conf; systemctl daemon-reload")
	s.types("dpkg --install openbao-plugin-auth-tpm_*.deb omen_*.deb omen-agent_*.deb")
	return s
}

// runtimePolicy returns a policy that allows bootFiles.
func runtimePolicy(t *testing.T) string {
	t.Helper()
	digests := map[string][]string{}
	for _, path := range bootFiles {
		digests[path] = []string{hex.EncodeToString(fileDigest(path))}
	}
	list, err := json.Marshal(digests)
	must.OK(t, err)
	return fmt.Sprintf(`{"meta": {"version": 1, "generator": 3}, "release": 0, "digests": %s, "excludes": [], "keyrings": {},
"ima": {"ignored_keyrings": [], "log_hash_alg": "sha1", "dm_policy": null}, "ima-buf": {}, "verification-keys": ""}`, list)
}

// startKeylime enables the verifier and the registrar, and waits until they listen. The registrar
// needs the CA that the verifier generates at its first start.
func (s *keylimeSite) startKeylime() {
	s.t.Helper()
	s.types("systemctl enable --now keylime_verifier.service")
	s.awaitSuccess("ss -Hltn | grep -q :8881")
	s.types("systemctl enable --now keylime_registrar.service")
	s.awaitSuccess("ss -Hltn | grep -q :8891")
}

// logOnFailure logs the end of the machine's journals if the test fails.
func logOnFailure(m *machine) {
	m.t.Cleanup(func() {
		if !m.t.Failed() {
			return
		}
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		for _, unit := range []string{"omen-agent*", "keylime_*"} {
			output, err := m.Run(ctx, "journalctl", "--no-pager", "--lines=40", "--unit="+unit)
			m.t.Logf("%s: journal of %s (%v):\n%s", m.name, unit, err, output)
		}
	})
}

// awaitSuccess runs a command until it succeeds, and returns its output.
func (m *machine) awaitSuccess(command string) string {
	m.t.Helper()
	return m.poll(command, func(_ string, ok bool) bool { return ok })
}

// awaitOutput runs a command until its output matches pattern, and returns the output.
func (m *machine) awaitOutput(command, pattern string) string {
	m.t.Helper()
	want := regexp.MustCompile("(?m)" + pattern)
	output := m.poll(command, func(output string, _ bool) bool { return want.MatchString(output) })
	m.t.Logf("%s# %s\n%s", m.name, command, output)
	return output
}

// poll runs a command once a second until done accepts the result. Polling faster would starve
// the services under test.
func (m *machine) poll(command string, done func(output string, ok bool) bool) string {
	m.t.Helper()
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for deadline := time.Now().Add(3 * time.Minute); ; <-ticker.C {
		output, ok := m.tries(command)
		if done(output, ok) {
			return output
		}
		if time.Now().After(deadline) {
			m.t.Fatalf("%s# %s: timed out; the last output was:\n%s", m.name, command, output)
		}
	}
}

// expect runs a command once, and checks its exit code and that its output matches each pattern.
func (m *machine) expect(code int, command string, patterns ...string) string {
	m.t.Helper()
	output, ok := m.tries(fmt.Sprintf("{ %s\n}; [ $? = %d ]", command, code))
	m.t.Logf("%s# %s\n%s", m.name, command, output)
	if !ok {
		m.t.Errorf("%s# %s: the exit code is not %d", m.name, command, code)
	}
	for _, pattern := range patterns {
		if !regexp.MustCompile("(?m)" + pattern).MatchString(output) {
			m.t.Errorf("%s# %s: the output does not match %q", m.name, command, pattern)
		}
	}
	return output
}

// awaitKeylimeState waits until omen host shows the state for the node.
func (s *keylimeSite) awaitKeylimeState(n node, state string) {
	s.t.Helper()
	s.poll("omen host "+n.name+" --output json", func(output string, _ bool) bool {
		var host struct{ Keylime struct{ State string } }
		return json.Unmarshal([]byte(output), &host) == nil && host.Keylime.State == state
	})
	s.t.Logf("%s is %s", n.name, state)
}

// curlAsTenant requests a URL with the tenant's certificate: Omen's if it is installed, else the one
// that the verifier has generated. It is far cheaper than keylime_tenant. Like keylime_tenant, it
// does not check the server's name.
const curlAsTenant = `if [ -e /etc/keylime/certs/tenant.crt ]
then set -- /etc/keylime/certs/tenant.{crt,key}
else set -- /var/lib/keylime/cv_ca/client-{cert.crt,private.pem}
fi; curl --silent --insecure --cert "$1" --key "$2" `

const (
	verifierAgents  = curlAsTenant + "https://127.0.0.1:8881/v2.6/agents/"
	registrarAgents = curlAsTenant + "https://127.0.0.1:8891/v2.6/agents/"
)

// A verdict is the verifier's record of an agent.
type verdict struct {
	State     int    `json:"operational_state"`
	Status    string `json:"attestation_status"`
	Count     int    `json:"attestation_count"`
	LastEvent string `json:"last_event_id"`
	TPMPolicy string `json:"tpm_policy"`
}

// awaitVerdict asks the verifier directly until done accepts its record of the agent.
func (s *keylimeSite) awaitVerdict(uuid string, done func(verdict) bool) verdict {
	s.t.Helper()
	var last verdict
	s.poll(verifierAgents+uuid, func(output string, _ bool) bool {
		var response struct {
			Code    int
			Results verdict
		}
		if json.Unmarshal([]byte(output), &response) != nil || response.Code != 200 {
			return false
		}
		last = response.Results
		last.TPMPolicy = strings.ReplaceAll(last.TPMPolicy, " ", "") // the verifier keeps the JSON as it was sent
		return done(last)
	})
	return last
}

// awaitRisingCount waits until the verifier has accepted two more attestations from the agent. The
// count starts again at zero when an agent is added again.
func (s *keylimeSite) awaitRisingCount(uuid string) verdict {
	s.t.Helper()
	lowest := s.awaitVerdict(uuid, func(verdict) bool { return true }).Count
	return s.awaitVerdict(uuid, func(v verdict) bool {
		lowest = min(lowest, v.Count)
		return v.Status == "PASS" && v.Count >= lowest+2
	})
}

// awaitViolation waits until the verifier has failed the agent for a file outside its runtime policy.
func (s *keylimeSite) awaitViolation(uuid string) verdict {
	s.t.Helper()
	return s.awaitVerdict(uuid, func(v verdict) bool {
		return v.State == stateInvalidQuote && strings.Contains(v.LastEvent, "not_in_allowlist")
	})
}

// pollFaster makes the tenant's host poll the verifier every two seconds.
func (s *keylimeSite) pollFaster() {
	s.t.Helper()
	const config = " /etc/omen-agent/agent.toml"
	s.types("grep -qF '[keylime]'" + config + " || echo '[keylime]' >>" + config)
	s.types(`sed -i '/^\[keylime\]/a poll_interval = "2s"'` + config)
	s.types("systemctl try-restart omen-agent.service")
}

// awaitHostState waits until the host's record in OpenBao has the state.
func (s *keylimeSite) awaitHostState(n node, state string) {
	s.t.Helper()
	s.awaitOutput("bao read -field=state auth/tpm/host/"+n.name, "^"+state+"$")
}

// wantActive checks that the node is not quarantined during the next 20 seconds, which span twice
// the five polls by which the tenant's host decides.
func (s *keylimeSite) wantActive(n node) {
	s.t.Helper()
	until := time.Now().Add(20 * time.Second)
	s.poll("bao read -field=state auth/tpm/host/"+n.name, func(output string, _ bool) bool {
		if strings.TrimSpace(output) != "active" {
			s.t.Fatalf("%s is not active:\n%s", n.name, s.types("omen host "+n.name))
		}
		return time.Now().After(until)
	})
}

// awaitNoProblems waits until omen status and omen hosts have nothing to report.
func (s *keylimeSite) awaitNoProblems() {
	s.t.Helper()
	s.awaitSuccess("omen hosts --problems && omen status")
}
