// SPDX-License-Identifier: Apache-2.0

package controller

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
	"funlab.casa/omen/attest/quarantine"
	"funlab.casa/omen/internal/host/agent"
)

// script plays a verifier and an OpenBao, with one letter for each minute.
type script struct {
	verifier string // F: the agents fail; ?: no response; anything else: they pass
	openbao  string // x: down; p: not allowed; e: just enabled; s: stopped; u: unknown TPM; r: not registered; anything else: done
	agents   int

	minute   int
	attempts int      // polls that contacted OpenBao
	requests []string // the minute and failing_for of each request
	alarms   []string // the minute and the text of each change
	log      strings.Builder
}

func (s *script) letter(letters string) byte { return (letters + strings.Repeat(".", 99))[s.minute] }

func (s *script) find(_ context.Context, uuid string) (attest.TPMID, error) {
	if s.letter(s.openbao) == 'r' {
		return "", errUnverified
	}
	return attest.TPMID("of-" + uuid), nil
}

func (s *script) send(_ context.Context, r quarantine.Request) (quarantine.Answer, error) {
	if s.letter(s.openbao) == 'x' {
		return quarantine.Answer{}, fmt.Errorf("away at %d", s.minute)
	}
	s.requests = append(s.requests, fmt.Sprintf("%d:%ds", s.minute, r.FailingFor))
	answer := quarantine.Answer{Outcome: quarantine.Done, Host: "web" + string(r.TPMID[4:])}
	switch s.letter(s.openbao) {
	case 'p':
		return answer, agent.ErrMayNotQuarantine
	case 'e':
		answer.Outcome = quarantine.Enabled
	case 's':
		answer.Outcome = quarantine.Stopped
	case 'u':
		answer = quarantine.Answer{Outcome: quarantine.Unknown}
	}
	return answer, nil
}

func (s *script) poll(ctx context.Context, q *quarantines) {
	failing := map[string]string{}
	switch s.letter(s.verifier) {
	case '?':
		q.countSilence()
		return
	case 'F':
		for n := range s.agents {
			failing[fmt.Sprint("a", n)] = "invalid quote"
		}
	}
	q.count(failing)
	attempts := s.attempts
	q.request(ctx, s.find, func(ctx context.Context, r quarantine.Request) (quarantine.Answer, error) {
		s.attempts = attempts + 1
		return s.send(ctx, r)
	})
}

func (s *script) run(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newQuarantines(slog.New(slog.NewTextHandler(&s.log, nil)), func(error) string { return "" })
		var raised []agent.Alarm
		for s.minute = range len(s.verifier) {
			s.poll(t.Context(), q)
			first := s.alarms == nil
			if alarms := q.alarms(); first && q.hasOpinion() || !first && !slices.Equal(alarms, raised) {
				raised = alarms
				text := fmt.Sprint(s.minute)
				for _, one := range alarms {
					text += fmt.Sprint(" ", one.Level, " ", one.Reason)
				}
				s.alarms = append(s.alarms, text)
			}
			<-time.After(time.Minute) // of the test's fake clock
		}
	})
}

func TestWhenAHostIsQuarantined(t *testing.T) {
	const (
		out    = " warning Keylime fails web0, which is quarantined"
		cannot = " critical Keylime fails agent a0, whose host cannot be quarantined: "
		silent = " warning Keylime's verifier does not say which hosts it fails: none is quarantined"
	)
	for name, row := range map[string]struct {
		verifier, openbao string
		attempts          int
		asked, alarms     string
	}{
		"all is well":             {"....................", "", 0, "", "2"},
		"three in a row":          {"FFF", "", 1, "2:121s", "2" + out},
		"three of five":           {"F.F.F", "", 1, "4:241s", "2|4" + out},
		"two of five":             {"FF...FF...F.F..F.F", "", 0, "", "2"},
		"it passes again":         {"FFF.....", "", 1, "2:121s", "2" + out + "|7"},
		"no answer is no failure": {"FF???F????", "", 0, "", "5"},
		"a gap among the five":    {"F?F?F", "", 1, "4:241s", "4" + out},
		"the verifier is away":    {"????????????.", "", 0, "", "9" + silent + "|12"},
		"away after a quarantine": {"FFF??????????", "", 1, "2:121s", "2" + out + "|12" + out + silent},
		"it goes on failing":      {"FFFFFFFFFFFFFFFFFFFFFFF", "", 3, "2:121s 12:241s 22:241s", "2" + out},
		"enabled needs new polls": {"FFFFFFFFFFFFFFFF", "............e", 3, "2:121s 12:241s 15:121s",
			"2" + out + "|12 warning Keylime fails web0, which was enabled and is about to be quarantined again|15" + out},
		"OpenBao is away":               {"FFFFFF", "xxxxx", 4, "5:241s", "2" + cannot + "away at 2|5" + out},
		"it passes before that is over": {"FFF.....", "xxx", 1, "", "2" + cannot + "away at 2|7"},
		"away when all is done":         {"FFFFFFFFFFFFFFF", "...xxxxxxxxxxxx", 2, "2:121s", "2" + out},
		"a policy without the rule":     {"FFFFFFFFFFFFF", "ppp", 2, "2:121s 12:241s", "2" + cannot + "this host may not quarantine others|12" + out},
		"too many":                      {"FFF", "..s", 1, "2:121s", "2 critical Keylime fails web0, which stays active: quarantines have stopped after 3 in an hour"},
		"a TPM of no host":              {"FFFF", "..u", 1, "2:121s", "2 warning Keylime fails agent a0, but no host has of-a0 among its tpm_ids"},
		"no proven TPM":                 {"FFFF", "..r", 0, "", "2 warning Keylime fails agent a0, but its TPM is not known"},
	} {
		t.Run(name, func(t *testing.T) {
			k := &script{verifier: row.verifier, openbao: row.openbao, agents: 1}
			k.run(t)
			if asked, alarms := strings.Join(k.requests, " "), strings.Join(k.alarms, "|"); asked != row.asked || alarms != row.alarms || k.attempts != row.attempts {
				t.Errorf("%d attempts, asked at %q, alarms %q", k.attempts, asked, alarms)
			}
		})
	}
}

// Each poll sends a bounded number of requests, and each agent gets its turn.
func TestAFleetThatFails(t *testing.T) {
	k := &script{verifier: "FFFFFFFF", agents: 3*maxRequests + 1}
	k.run(t)
	if last := k.alarms[len(k.alarms)-1]; k.attempts != 4 || len(k.requests) != k.agents || !strings.HasSuffix(last, "; and others") || len(last) > 200 ||
		strings.Count(k.log.String(), "Keylime fails an agent") != k.agents {
		t.Errorf("%d attempts, %d requests, %s", k.attempts, len(k.requests), last)
	}
}
