// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/issuer"
)

// announcementTTL is the lifetime of an announcement.
const announcementTTL = 30 * 24 * time.Hour

// Announcement is a set of PCR values that the operator expects after a planned change, such as a
// firmware update. New keys are sealed to these values as well as the current values, so that they
// can be unsealed after the change.
type Announcement struct {
	Bank   string         `json:"bank"`
	Values map[int]string `json:"values"` // hex values keyed by PCR index; other PCRs keep their current values
	Until  time.Time      `json:"until"`
}

// Announcements returns the PCR announcements that have not expired.
func (a *Agent) Announcements() []Announcement {
	return append([]Announcement(nil), a.loadState().Announced...)
}

// ClearAnnouncements removes all PCR announcements. The change affects only the keys of later
// renewals.
func (a *Agent) ClearAnnouncements() error {
	return a.updateState(func(saved *stateFile) { saved.Announced = nil })
}

// Announce stores an announcement from arguments of the form "PCR=HEX". It affects only keys that
// are sealed afterwards.
func (a *Agent) Announce(args []string) error {
	seal := a.config.Seal
	values, err := parsePCRValues(seal, args)
	if err != nil {
		return &config.Error{File: "prepare-update", Err: err,
			Hint: fmt.Sprintf("pass PCR=VALUE, where VALUE is the PCR's %s digest in hexadecimal. Keys are sealed to PCRs %v", seal.Bank, seal.PCRs)}
	}
	if n := len(a.Announcements()); n+1 >= tpm.MaxPolicyStates {
		return &config.Error{File: "prepare-update", Err: fmt.Errorf("%d states are already prepared, which is the limit", n), Hint: `run "omen-agent prepare-update --clear" to remove them`}
	}
	announcement := Announcement{Bank: seal.Bank, Values: values, Until: a.now().Add(announcementTTL).UTC()}
	return a.updateState(func(saved *stateFile) { saved.Announced = append(saved.Announced, announcement) })
}

func parsePCRValues(seal config.Seal, args []string) (values map[int]string, err error) {
	if seal.Policy == "none" {
		return nil, errors.New(`keys are not sealed to PCRs (policy = "none" in [seal])`)
	}
	size := map[string]int{"sha256": 32, "sha384": 48}[seal.Bank]
	for _, arg := range args {
		number, value, _ := strings.Cut(arg, "=")
		pcr, err := strconv.Atoi(number)
		if err != nil || !slices.Contains(seal.PCRs, pcr) {
			return nil, fmt.Errorf("%q: keys are not sealed to that PCR", arg)
		}
		if digest, err := hex.DecodeString(value); err != nil || len(digest) != size {
			return nil, fmt.Errorf("%q: the value must be %d bytes in hexadecimal", arg, size)
		}
		if _, duplicate := values[pcr]; duplicate {
			return nil, fmt.Errorf("PCR %d is listed twice", pcr)
		}
		setMapEntry(&values, pcr, strings.ToLower(value))
	}
	if len(values) == 0 {
		return nil, errors.New("no PCR value was given")
	}
	return values, nil
}

// addTo adds the announced PCR state to policy. It does nothing if policy already contains that
// state or is full. The first state in policy must hold the current PCR values.
func (a Announcement) addTo(policy *issuer.Policy) {
	state := slices.Clone(policy.States[0])
	for i, pcr := range policy.PCRs {
		if value, err := hex.DecodeString(a.Values[pcr]); err == nil && len(value) == len(state[i]) {
			state[i] = value
		}
	}
	equalsState := func(candidate [][]byte) bool { return slices.EqualFunc(state, candidate, bytes.Equal) }
	if !slices.ContainsFunc(policy.States, equalsState) && len(policy.States) < tpm.MaxPolicyStates {
		policy.States = append(policy.States, state)
	}
}
