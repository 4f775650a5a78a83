// SPDX-License-Identifier: Apache-2.0

//go:build long || keylimeagent || vm

package quickstart

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"maps"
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

const (
	namedPolicyGuide    = "docs/reference/runtime-policies.md#maintain-a-policy-by-hand"
	ownFilesGuide       = "docs/keylime.md#allow-your-own-files"
	virtualEnvGuide     = "docs/keylime.md#allow-a-python-virtual-environment"
	containerImageGuide = "docs/keylime.md#allow-a-containers-image"
	hostFilesGuide      = "docs/keylime.md#allow-files-that-exist-only-on-the-host"
)

// A keylimeEnv wraps the host "bao", which runs OpenBao and Keylime's verifier, registrar and
// tenant. The operator runs omen on the same host.
type keylimeEnv struct {
	*debianHost
	tools  testnet.Tools
	sshKey string // the operator's public SSH key
}

// newKeylimeEnv boots the host "bao" with Omen's packages and Keylime's stock configuration.
// Keylime does not run yet, and "omen init" has not run. The file policy.json holds a runtime
// policy.
func newKeylimeEnv(t *testing.T) *keylimeEnv {
	t.Helper()
	e := newKeylimeEnvWithoutAgent(t)
	e.mustRun("dpkg --install omen-agent_*.deb")
	return e
}

// newKeylimeEnvWithoutAgent is like newKeylimeEnv, but does not install omen-agent.
func newKeylimeEnvWithoutAgent(t *testing.T) *keylimeEnv {
	t.Helper()
	return newKeylimeEnvFromImage(t, "debian-web.tar")
}

// newKeylimeEnvFromImage is like newKeylimeEnvWithoutAgent, with the given root file system archive.
func newKeylimeEnvFromImage(t *testing.T, archive string) *keylimeEnv {
	t.Helper()
	runtime.LockOSThread() // the containers are killed when this thread exits
	tools, err := testnet.FindTools()
	must.OK(t, err)
	createBridge(t)
	private, public := newSSHKeyPair(t)
	e := &keylimeEnv{debianHost: startServerFromImage(t, tools, archive, private, tools.Venv), tools: tools, sshKey: public}
	logOnFailure(e.debianHost)
	must.OK(t, e.RootFS().InstallKeylime(tools.Venv))
	e.WriteFile("/root/policy.json", runtimePolicy(t))
	e.mustRun("systemd-sysusers; systemd-tmpfiles --create keylime.conf; systemctl daemon-reload")
	e.mustRun("ln -s " + tools.Venv + "/bin/keylime-policy /usr/bin/")
	e.mustRun("dpkg --install openbao-plugin-auth-tpm_*.deb omen_*.deb")
	return e
}

// runtimePolicy returns a Keylime runtime policy that allows bootFiles.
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
func (e *keylimeEnv) startKeylime() {
	e.t.Helper()
	e.mustRun("systemctl enable --now keylime_verifier.service")
	e.waitForSuccess("ss -Hltn | grep -q :8881")
	e.mustRun("systemctl enable --now keylime_registrar.service")
	e.waitForSuccess("ss -Hltn | grep -q :8891")
}

// logOnFailure logs the last lines of the host's Omen and Keylime journals if the test fails.
func logOnFailure(h *debianHost) {
	h.t.Cleanup(func() {
		if !h.t.Failed() {
			return
		}
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		for _, unit := range []string{"omen-agent*", "keylime_*"} {
			output, err := h.Run(ctx, "journalctl", "--no-pager", "--lines=40", "--unit="+unit)
			h.t.Logf("%s: journal of %s (%v):\n%s", h.name, unit, err, output)
		}
	})
}

// waitForSuccess runs a command until it succeeds, and returns its output.
func (h *debianHost) waitForSuccess(command string) string {
	h.t.Helper()
	return h.pollSlowly(command, func(_ string, ok bool) bool { return ok })
}

// waitForOutput runs a command until its output matches pattern, and returns the output.
func (h *debianHost) waitForOutput(command, pattern string) string {
	h.t.Helper()
	want := regexp.MustCompile("(?m)" + pattern)
	output := h.pollSlowly(command, func(output string, _ bool) bool { return want.MatchString(output) })
	h.t.Logf("%s# %s\n%s", h.name, command, output)
	return output
}

// pollSlowly runs a command once a second until done accepts the result. Polling faster would starve
// the services under test.
func (h *debianHost) pollSlowly(command string, done func(output string, ok bool) bool) string {
	h.t.Helper()
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for deadline := time.Now().Add(5 * time.Minute); ; <-ticker.C {
		output, ok := h.tryRun(command)
		if done(output, ok) {
			return output
		}
		if time.Now().After(deadline) {
			h.t.Fatalf("%s# %s: timed out; the last output was:\n%s", h.name, command, output)
		}
	}
}

// expect runs a command once, and checks its exit code and that its output matches each pattern.
func (h *debianHost) expect(code int, command string, patterns ...string) string {
	h.t.Helper()
	output, ok := h.tryRun(fmt.Sprintf("{ %s\n}; [ $? = %d ]", command, code))
	h.t.Logf("%s# %s\n%s", h.name, command, output)
	if !ok {
		h.t.Errorf("%s# %s: the exit code is not %d", h.name, command, code)
	}
	for _, pattern := range patterns {
		if !regexp.MustCompile("(?m)" + pattern).MatchString(output) {
			h.t.Errorf("%s# %s: the output does not match %q", h.name, command, pattern)
		}
	}
	return output
}

// waitForKeylimeState waits until "omen host" shows the given Keylime state for the node.
func (e *keylimeEnv) waitForKeylimeState(n keylimeNode, state string) {
	e.t.Helper()
	e.pollSlowly("omen host "+n.name+" --output json", func(output string, _ bool) bool {
		var host struct{ Keylime struct{ State string } }
		return json.Unmarshal([]byte(output), &host) == nil && host.Keylime.State == state
	})
	e.t.Logf("%s is %s", n.name, state)
}

// tenantCurlCommand is a shell command that requests a URL with the tenant's client certificate. It is
// much faster than keylime_tenant and, like that tool, does not check the server's name. It uses
// Omen's certificate if one is installed, and otherwise the verifier's client certificate. The variable
// DATA_VOLUME names the directory that a container has as /var/lib/keylime.
const tenantCurlCommand = `generated=${DATA_VOLUME:-/var/lib/keylime}/cv_ca
if [ -e /etc/keylime/certs/tenant.crt ]
then set -- /etc/keylime/certs/tenant.{crt,key}
elif [ ! -e "$generated" ]
then set -- /etc/keylime/certs/verifier.{crt,key}
else set -- "$generated"/client-{cert.crt,private.pem}
fi; curl --silent --insecure --cert "$1" --key "$2" `

const (
	verifierAgentCommand  = tenantCurlCommand + "https://127.0.0.1:8881/v2.6/agents/"
	registrarAgentCommand = tenantCurlCommand + "https://127.0.0.1:8891/v2.6/agents/"
)

// An agentRecord is the verifier's record of an agent.
type agentRecord struct {
	State     int    `json:"operational_state"`
	Status    string `json:"attestation_status"`
	Count     int    `json:"attestation_count"`
	LastEvent string `json:"last_event_id"`
	TPMPolicy string `json:"tpm_policy"`
}

// waitForAgentRecord polls the verifier's API until done accepts its record of the agent.
func (e *keylimeEnv) waitForAgentRecord(uuid string, done func(agentRecord) bool) agentRecord {
	e.t.Helper()
	var last agentRecord
	e.pollSlowly(verifierAgentCommand+uuid, func(output string, _ bool) bool {
		var response struct {
			Code    int
			Results agentRecord
		}
		if json.Unmarshal([]byte(output), &response) != nil || response.Code != 200 {
			return false
		}
		last = response.Results
		last.TPMPolicy = strings.ReplaceAll(last.TPMPolicy, " ", "")        // the verifier stores the JSON verbatim
		last.TPMPolicy = strings.Replace(last.TPMPolicy, `"10":[],`, "", 1) // Omen lists PCR 10, and keylime_tenant cannot
		return done(last)
	})
	return last
}

// waitForAttestations waits until the verifier has accepted two more attestations from the agent.
// It tolerates a reset of the count to zero, which happens when the agent is added again.
func (e *keylimeEnv) waitForAttestations(uuid string) agentRecord {
	e.t.Helper()
	lowest := e.waitForAgentRecord(uuid, func(agentRecord) bool { return true }).Count
	return e.waitForAgentRecord(uuid, func(v agentRecord) bool {
		lowest = min(lowest, v.Count)
		return v.Status == "PASS" && v.Count >= lowest+2
	})
}

// waitForViolation waits until the verifier has failed the agent for a file outside its runtime policy.
func (e *keylimeEnv) waitForViolation(uuid string) agentRecord {
	e.t.Helper()
	return e.waitForAgentRecord(uuid, func(v agentRecord) bool {
		return v.State == stateInvalidQuote && strings.Contains(v.LastEvent, "not_in_allowlist")
	})
}

// pollFaster makes omen-agent on the tenant's host poll the verifier every two seconds.
func (e *keylimeEnv) pollFaster() {
	e.t.Helper()
	const config = " /etc/omen-agent/agent.toml"
	e.mustRun("grep -qF '[keylime]'" + config + " || echo '[keylime]' >>" + config)
	e.mustRun(`sed -i '/^\[keylime\]/a poll_interval = "2s"'` + config)
	e.mustRun("systemctl try-restart omen-agent.service")
}

// waitForHostState waits until the host's record in OpenBao has the given state.
func (e *keylimeEnv) waitForHostState(n keylimeNode, state string) {
	e.t.Helper()
	e.waitForOutput("bao read -field=state auth/tpm/host/"+n.name, "^"+state+"$")
}

// wantNotQuarantined checks that the node is not quarantined during the next 20 seconds. That is
// enough for many polls of the verifier.
func (e *keylimeEnv) wantNotQuarantined(n keylimeNode) {
	e.t.Helper()
	until := time.Now().Add(20 * time.Second)
	e.pollSlowly("bao read -field=state auth/tpm/host/"+n.name, func(output string, _ bool) bool {
		if strings.TrimSpace(output) != "active" {
			e.t.Fatalf("%s is not active:\n%s", n.name, e.mustRun("omen host "+n.name))
		}
		return time.Now().After(until)
	})
}

// waitForNoProblems waits until "omen status" and "omen hosts" have nothing to report.
func (e *keylimeEnv) waitForNoProblems() {
	e.t.Helper()
	e.waitForSuccess("omen hosts --problems && omen status")
}

// runPage runs a page on the server, the node and any additional hosts. The test network has other
// addresses than the pages.
func (e *keylimeEnv) runPage(n keylimeNode, p page, additional ...*debianHost) {
	e.t.Helper()
	values := map[string]string{
		"192.0.2.10": hostAddress(e.name),
		"192.0.2.11": hostAddress(n.name),
		"192.0.2.12": hostAddress("node2"),
		"192.0.2.13": hostAddress("node3"),
	}
	maps.Copy(values, p.values)
	p.values = values
	runPage(e.t, e.tools.Module, p, append(additional, e.debianHost, n.debianHost)...)
}
