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

// A machine falls asleep a little before a renewal is due, and sleeps longer. A timer
// that stood still meanwhile would have left to run when it wakes, which is not soon.
const (
	timeUntilRenewal = 60 * time.Second
	suspendDuration  = 65 * time.Second
	renewalTimeout   = 45 * time.Second
)

// wantAgentReadyBeforeKeylime wants the service to have been started when the agent said that it may.
func (h *testHost) wantAgentReadyBeforeKeylime() {
	h.T.Helper()
	ready, started := h.Moment(debian.AgentService, "ActiveEnterTimestampMonotonic"), h.Moment(debian.KeylimeAgent, "ExecMainStartTimestampMonotonic")
	if ready == 0 || started < ready {
		h.T.Errorf("the agent was ready at %s, Keylime's agent started at %s", ready, started)
	}
}

// wantDoctorClean wants doctor to find that the TPM is a program, and nothing else.
func (h *testHost) wantDoctorClean() {
	h.T.Helper()
	var results []doctor.Result
	must.OK(h.T, json.Unmarshal([]byte(h.Inside("omen-agent", "--output", "json", "doctor")), &results))
	var flagged, passed []string
	for _, r := range results {
		if r.Check == "keylime-agent-identity" { // the stand-in has the stock UUID, and no agent_data.json
			continue
		}
		switch r.Status {
		case doctor.OK:
			passed = append(passed, r.Check)
		case doctor.Problem, doctor.Warning:
			flagged = append(flagged, r.Check)
		}
	}
	if !slices.Equal(flagged, []string{"tpm-software"}) || !slices.Contains(passed, "tpm-event-log") || !slices.Contains(passed, "login") {
		h.T.Errorf("doctor remarks %v:\n%s", flagged, h.Inside("omen-agent", "doctor"))
	}
}

// A bootState is what OpenBao read out of the event log that the agent sent from within
// its sandbox.
type bootState struct {
	ID    string `json:"state_id"`
	State struct {
		Components []struct {
			Name string `json:"name"`
			PCR  int    `json:"pcr"`
		} `json:"components"`
	} `json:"state"`
}

// measuredBootState wants the kernel to be among what the firmware measured.
func (h *testHost) measuredBootState() bootState {
	h.T.Helper()
	client, err := h.Story.World.Bao.Admin(h.Context)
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

// enforceBootState has the host let in only when it has booted what it had booted here.
func (h *testHost) enforceBootState(state bootState) {
	h.T.Helper()
	h.baoWrite("auth/tpm/baseline/fleet/promote", map[string]any{"host": "auth", "role": testnet.AgentRole, "state_id": state.ID, "ttl": "720h"})
	h.baoWrite("auth/tpm/role/"+testnet.AgentRole, map[string]any{"baselines": []string{"fleet"}, "pcr_values": "enforce", "boot_components": "enforce"})
}

// nextRenewal is when the next one is due.
func (h *testHost) nextRenewal() time.Time {
	h.T.Helper()
	var status struct {
		Next time.Time `json:"next_renewal"`
	}
	must.OK(h.T, json.Unmarshal([]byte(h.Inside("omen-agent", "--output", "json", "status")), &status))
	return status.Next
}

// suspend has the machine sleep: memory alone has power, and the TPM's state is saved. What
// is said to it meanwhile may be lost.
func (h *testHost) suspend(duration time.Duration) {
	h.T.Helper()
	h.Inside("systemd-run", "rtcwake", "--utc", "--mode", "mem", "--seconds", strconv.Itoa(int(duration.Seconds())))
	ctx, cancel := context.WithTimeout(h.Context, duration+h.Patience)
	defer cancel()
	must.OK(h.T, wait.Poll(ctx, func(ctx context.Context) error {
		// The question has to be cheap: one that times out goes on in the guest, and slows the next.
		ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		_, err := h.Run(ctx, "sh", "-c", "dmesg | grep 'Waking up from system sleep state S3'")
		return err
	}))
}

// bindTPMDriver gives the TPM its driver back.
func (h *testHost) bindTPMDriver() {
	h.T.Helper()
	h.Inside("sh", "-c", bindDriverCommand)
}

// tpmLoadScript are programs that use the TPM at the same time: they read, and make and use a
// key. The first that fails ends them.
const tpmLoadScript = `set -e; while :; do
	tpm2_pcrread sha256:0,7
	tpm2_createprimary -C o -G ecc -c "$1"
	tpm2_readpublic -c "$1"
done >/dev/null`

func (h *testHost) startTPMLoad() {
	h.T.Helper()
	for _, name := range []string{"one", "two"} {
		h.Inside("systemd-run", "--unit="+name, "--setenv=TPM2TOOLS_TCTI=device:/dev/tpmrm0", "sh", "-c", tpmLoadScript, "sh", "/run/"+name+".context")
	}
}

// stopTPMLoad wants them to have got on all the time.
func (h *testHost) stopTPMLoad() {
	h.T.Helper()
	h.Expect(map[string]string{"one.service": "active success", "two.service": "active success"})
	h.Inside("systemctl", "stop", "one.service", "two.service")
}

// waitForProperty waits until a property of a unit has a value.
func (h *testHost) waitForProperty(unit, description, property, want string) {
	h.T.Helper()
	ctx, cancel := context.WithTimeout(h.Context, h.Patience)
	defer cancel()
	must.OK(h.T, wait.Poll(ctx, func(context.Context) error {
		if got := h.Show(unit, property); got != want {
			return fmt.Errorf("%s %s: %s is %q", unit, description, property, got)
		}
		return nil
	}))
}
