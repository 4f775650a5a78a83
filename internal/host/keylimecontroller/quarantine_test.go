// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/shared/quarantine"
)

// quarantineScenario simulates a verifier and OpenBao. Each character of the verifier and openbao
// strings sets the behavior for one minute.
type quarantineScenario struct {
	// verifier scripts the verifier: "F" means that the agents fail, and "?" means no response.
	// With any other character, the agents pass.
	verifier string
	// openbao scripts the result of a quarantine request. Any character not listed here means
	// success.
	//
	//   - x: OpenBao is unreachable.
	//   - p: The request is not permitted.
	//   - d: OpenBao denies the login.
	//   - e: The host was just re-enabled.
	//   - s: Quarantines have stopped.
	//   - u: OpenBao does not know the TPM.
	//   - r: The agent is not registered.
	openbao string
	agents  int

	minute   int
	attempts int      // number of polls that contacted OpenBao
	requests []string // minute and failing_for value of each request
	alarms   []string // minute and text of each alarm change
	log      strings.Builder
}

func (s *quarantineScenario) currentStep(steps string) byte {
	return (steps + strings.Repeat(".", 99))[s.minute]
}

func (s *quarantineScenario) find(_ context.Context, uuid string) (attest.TPMID, error) {
	if s.currentStep(s.openbao) == 'r' {
		return "", errUnknownTPM
	}
	return attest.TPMID("of-" + uuid), nil
}

func (s *quarantineScenario) send(_ context.Context, r quarantine.Request) (quarantine.Response, error) {
	if s.currentStep(s.openbao) == 'x' {
		return quarantine.Response{}, fmt.Errorf("away at %d", s.minute)
	}
	s.requests = append(s.requests, fmt.Sprintf("%d:%ds", s.minute, r.FailingFor))
	response := quarantine.Response{Outcome: quarantine.Done, Host: "web" + string(r.TPMID[4:])}
	switch s.currentStep(s.openbao) {
	case 'p':
		return response, agent.ErrMayNotQuarantine
	case 'd':
		return response, &bao.Error{Op: "login", Kind: bao.KindDenied}
	case 'e':
		response.Outcome = quarantine.Enabled
	case 's':
		response.Outcome = quarantine.Stopped
	case 'u':
		response = quarantine.Response{Outcome: quarantine.Unknown}
	}
	return response, nil
}

func (s *quarantineScenario) poll(ctx context.Context, q *quarantineTracker) {
	violators := map[string]violator{}
	step := s.currentStep(s.verifier)
	for n := range s.agents {
		if step == 'F' {
			violators[fmt.Sprint("a", n)] = violator{reason: "invalid quote"}
		}
	}
	q.countPoll(violators, step != '?', true)
	attempts := s.attempts
	q.sendDueRequests(ctx, s.find, func(ctx context.Context, r quarantine.Request) (quarantine.Response, error) {
		s.attempts = attempts + 1
		return s.send(ctx, r)
	})
}

func (s *quarantineScenario) run(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newQuarantineTracker(slog.New(slog.NewTextHandler(&s.log, nil)), func(error) string { return "" })
		var raised []agent.Alarm
		for s.minute = range len(s.verifier) {
			s.poll(t.Context(), q)
			first := s.alarms == nil
			if alarms := q.alarms(); first && q.hasEnoughPolls() || !first && !slices.Equal(alarms, raised) {
				raised = alarms
				text := fmt.Sprint(s.minute)
				for _, a := range alarms {
					text += fmt.Sprint(" ", a.Level, " ", a.Reason)
				}
				s.alarms = append(s.alarms, text)
			}
			<-time.After(time.Minute) // advances the synctest clock
		}
	})
}

func TestQuarantineRequestsAndAlarms(t *testing.T) {
	const (
		quarantinedAlarm   = " warning Keylime fails web0, which is quarantined"
		requestFailedAlarm = " critical Keylime fails agent a0, whose host cannot be quarantined: "
	)
	for name, tc := range map[string]struct {
		verifier, openbao string
		attempts          int
		requests, alarms  string
	}{
		"no failures":                             {"....................", "", 0, "", "1"},
		"confirmed by the next poll":              {"FF", "", 1, "1:61s", "1" + quarantinedAlarm},
		"cleared before the next poll":            {"F.F.F", "", 0, "", "1"},
		"it passes again":                         {"FF...", "", 1, "1:61s", "1" + quarantinedAlarm + "|2"},
		"no response confirms nothing":            {"F????", "", 0, "", ""},
		"a gap between the polls":                 {"F??F", "", 1, "3:181s", "3" + quarantinedAlarm},
		"verifier unreachable after a quarantine": {"FF???????????", "", 1, "1:61s", "1" + quarantinedAlarm},
		"it goes on failing":                      {"FFFFFFFFFFFFFFFFFFFFFF", "", 3, "1:61s 11:661s 21:1261s", "1" + quarantinedAlarm},
		"enabled needs a new poll": {"FFFFFFFFFFFFF", "...........e", 3, "1:61s 11:661s 12:61s",
			"1" + quarantinedAlarm + "|11 warning Keylime fails web0, which was enabled and is about to be quarantined again|12" + quarantinedAlarm},
		"OpenBao unreachable":                    {"FFFFFF", "xxxxx", 5, "5:301s", "1" + requestFailedAlarm + "away at 1|5" + quarantinedAlarm},
		"agent recovers during the outage":       {"FF...", "xx", 1, "", "1" + requestFailedAlarm + "away at 1|2"},
		"OpenBao unreachable after a quarantine": {"FFFFFFFFFFFFFFF", "..xxxxxxxxxxxxx", 2, "1:61s", "1" + quarantinedAlarm},
		"a policy without the rule":              {"FFFFFFFFFFFF", "pp", 2, "1:61s 11:661s", "1" + requestFailedAlarm + "this host may not quarantine others|11" + quarantinedAlarm},
		"too many":                               {"FF", ".s", 1, "1:61s", "1 critical Keylime fails web0, which stays active: quarantines have stopped after 3 in an hour"},
		"unknown TPM":                            {"FFF", ".u", 1, "1:61s", "1 warning Keylime fails agent a0, but no host has of-a0 among its tpm_ids"},
		"no proven TPM":                          {"FFF", ".r", 0, "", "1 warning Keylime fails agent a0, but its TPM is not known"},
	} {
		t.Run(name, func(t *testing.T) {
			s := &quarantineScenario{verifier: tc.verifier, openbao: tc.openbao, agents: 1}
			s.run(t)
			if requests, alarms := strings.Join(s.requests, " "), strings.Join(s.alarms, "|"); requests != tc.requests || alarms != tc.alarms || s.attempts != tc.attempts {
				t.Errorf("%d attempts, requests at %q, alarms %q", s.attempts, requests, alarms)
			}
		})
	}
}

// Each poll sends a limited number of requests, and every failing agent is eventually handled.
func TestQuarantineRequestsAreSpreadOverPolls(t *testing.T) {
	s := &quarantineScenario{verifier: "FFFFFFFF", agents: 3*maxQuarantineRequests + 1}
	s.run(t)
	if last := s.alarms[len(s.alarms)-1]; s.attempts != 4 || len(s.requests) != s.agents || !strings.HasSuffix(last, "; and others") || len(last) > 200 ||
		strings.Count(s.log.String(), "an agent is failing Keylime attestation") != s.agents {
		t.Errorf("%d attempts, %d requests, %s", s.attempts, len(s.requests), last)
	}
}

func TestNoQuarantineIsRequestedDuringShutdown(t *testing.T) {
	s := &quarantineScenario{verifier: "F", agents: 1}
	q := newQuarantineTracker(slog.New(slog.DiscardHandler), nil)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for range 2 {
		s.poll(ctx, q)
	}
	if len(s.requests) > 0 {
		t.Errorf("sent %q", s.requests)
	}
}

// An operator may have re-enabled the host, so the alarm must not go on calling it quarantined.
func TestRejectedRequestReplacesEarlierOutcome(t *testing.T) {
	for _, rejection := range []string{"p", "d"} {
		s := &quarantineScenario{verifier: "FFFFFFFFFFFFFF", openbao: "..........." + rejection, agents: 1}
		s.run(t)
		if last := s.alarms[len(s.alarms)-1]; !strings.HasPrefix(last, "11 critical") || s.attempts != 2 {
			t.Errorf("%s: %d attempts, alarms %q", rejection, s.attempts, s.alarms)
		}
	}
}

func TestViolatorIsForgottenOnlyIfItsSourceWasRead(t *testing.T) {
	for _, tc := range []struct{ isRecorded, readVerifier, readOpenBao, wantForgotten bool }{
		{isRecorded: true, readOpenBao: true, wantForgotten: true},
		{isRecorded: true, readVerifier: true},
		{readVerifier: true, wantForgotten: true},
		{readOpenBao: true},
	} {
		var v violator
		if tc.isRecorded {
			v.recordedTPM = "tpm"
		}
		q := &quarantineTracker{failing: map[string]*failingAgent{}}
		q.countPoll(map[string]violator{"a": v}, true, true)
		q.countPoll(nil, tc.readVerifier, tc.readOpenBao)
		if isForgotten := q.failing["a"] == nil; isForgotten != tc.wantForgotten {
			t.Errorf("%+v: forgotten: %t", tc, isForgotten)
		}
	}
}
