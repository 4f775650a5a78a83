// SPDX-License-Identifier: Apache-2.0

//go:build long && amd64

package vm_test

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"time"

	"funlab.casa/omen/internal/host/doctor"
	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// These durations detect a renewal timer that stops during suspend. The VM is suspended when a
// renewal is due in timeUntilRenewal, and wakes up after the due time. A timer that had stopped
// would still need timeUntilRenewal, which exceeds renewalTimeout.
const (
	timeUntilRenewal = 60 * time.Second
	suspendDuration  = 65 * time.Second
	renewalTimeout   = 45 * time.Second
)

// wantAgentReadyBeforeKeylime checks that the Keylime agent started only after omen-agent had
// signaled readiness.
func (h *testHost) wantAgentReadyBeforeKeylime() {
	h.T.Helper()
	ready := h.UnitTimestamp(debian.AgentService, "ActiveEnterTimestampMonotonic")
	started := h.UnitTimestamp(debian.KeylimeAgentService, "ExecMainStartTimestampMonotonic")
	if ready == 0 || started < ready {
		h.T.Errorf("the agent was ready at %s, Keylime's agent started at %s", ready, started)
	}
}

// wantDoctorClean checks that the only finding of "omen-agent doctor" is that the TPM is
// implemented in software.
func (h *testHost) wantDoctorClean() {
	h.T.Helper()
	var results []doctor.Result
	must.OK(h.T, json.Unmarshal([]byte(h.Output("omen-agent", "--output", "json", "doctor")), &results))
	var flagged, passed []string
	for _, r := range results {
		// The fake Keylime agent has the default UUID and no agent_data.json, and the kernel has no
		// IMA policy.
		if r.Check == "keylime-agent-identity" || r.Check == "keylime-ima" {
			continue
		}
		switch r.Status {
		case doctor.OK:
			passed = append(passed, r.Check)
		case doctor.Problem, doctor.Warning:
			flagged = append(flagged, r.Check)
		}
	}
	if len(flagged) > 0 || !slices.Contains(passed, "tpm-event-log") || !slices.Contains(passed, "login") {
		h.T.Errorf("doctor flagged %v, want nothing:\n%s", flagged, h.Output("omen-agent", "doctor"))
	}
}

// A bootState is the boot state that OpenBao extracted from the firmware event log. The agent sends
// that log from within its sandbox.
type bootState struct {
	ID    string `json:"state_id"`
	State struct {
		Components []struct {
			Name string `json:"name"`
			PCR  int    `json:"pcr"`
		} `json:"components"`
	} `json:"state"`
}

// measuredBootState returns the host's boot state from OpenBao, and checks that the firmware
// measured the kernel.
func (h *testHost) measuredBootState() bootState {
	h.T.Helper()
	client, err := h.Env.Network.Bao.AdminClient(h.Context)
	must.OK(h.T, err)
	secret, err := client.Logical().ReadWithContext(h.Context, "auth/tpm/verdict/auth")
	must.OK(h.T, err)
	data, err := json.Marshal(secret.Data["roles"])
	must.OK(h.T, err)
	var roles map[string]bootState
	must.OK(h.T, json.Unmarshal(data, &roles))
	state := roles[testnet.AgentRole]
	for _, component := range state.State.Components {
		if component.Name == "/kernel" && component.PCR == 4 {
			return state
		}
	}
	h.T.Fatalf("no kernel was measured: %s", data)
	return state
}

// enforceBootState configures OpenBao to accept the host's logins only if it has booted into state.
func (h *testHost) enforceBootState(state bootState) {
	h.T.Helper()
	h.baoWrite("auth/tpm/baseline/fleet/promote", map[string]any{"host": "auth", "role": testnet.AgentRole, "state_id": state.ID, "ttl": "720h"})
	h.baoWrite("auth/tpm/role/"+testnet.AgentRole, map[string]any{"baselines": []string{"fleet"}, "pcr_values": "enforce", "boot_components": "enforce"})
}

// nextRenewal returns the time of the next renewal, as reported by "omen-agent status".
func (h *testHost) nextRenewal() time.Time {
	h.T.Helper()
	var status struct {
		Next time.Time `json:"next_renewal"`
	}
	must.OK(h.T, json.Unmarshal([]byte(h.Output("omen-agent", "--output", "json", "status")), &status))
	return status.Next
}

// suspend suspends the VM to RAM, which saves the TPM's state, and waits until it has woken up.
// Commands that are sent to the VM in the meantime may be lost.
func (h *testHost) suspend(duration time.Duration) {
	h.T.Helper()
	h.Output("systemd-run", "rtcwake", "--utc", "--mode", "mem", "--seconds", strconv.Itoa(int(duration.Seconds())))
	wait.ForSuccess(h.T, duration+h.Timeout, func(ctx context.Context) error {
		// The command must be cheap. If it times out, it keeps running in the guest and slows down
		// the next attempt.
		ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		_, err := h.Run(ctx, "sh", "-c", "dmesg | grep 'Waking up from system sleep state S3'")
		return err
	})
}

// bindTPMDriver binds the kernel driver to the TPM, which makes /dev/tpmrm0 appear.
func (h *testHost) bindTPMDriver() {
	h.T.Helper()
	h.Output("sh", "-c", bindDriverCommand)
}

// tpmLoadScript simulates another program that uses the TPM concurrently. It reads PCRs and creates
// and reads a key in a loop, and exits at the first failure.
const tpmLoadScript = `set -e; while :; do
	tpm2_pcrread sha256:0,7
	tpm2_createprimary -C o -G ecc -c "$1"
	tpm2_readpublic -c "$1"
done >/dev/null`

func (h *testHost) startTPMLoad() {
	h.T.Helper()
	for _, name := range []string{"one", "two"} {
		h.Output("systemd-run", "--unit="+name, "--setenv=TPM2TOOLS_TCTI=device:/dev/tpmrm0", "sh", "-c", tpmLoadScript, "sh", "/run/"+name+".context")
	}
}

// stopTPMLoad checks that no command of tpmLoadScript has failed, and stops both instances.
func (h *testHost) stopTPMLoad() {
	h.T.Helper()
	h.CheckUnitStates(map[string]string{"one.service": "active success", "two.service": "active success"})
	h.Output("systemctl", "stop", "one.service", "two.service")
}

// waitForProperty waits until a unit's property has the value want.
func (h *testHost) waitForProperty(unit, description, property, want string) {
	h.T.Helper()
	wait.ForSuccess(h.T, h.Timeout, func(context.Context) error {
		if got := h.UnitProperty(unit, property); got != want {
			return fmt.Errorf("%s %s: %s is %q", unit, description, property, got)
		}
		return nil
	})
}
