// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/quarantine"
	"funlab.casa/omen/internal/agent"
	"funlab.casa/omen/internal/bao"
)

// keylime is a verifier and an OpenBao that follow a script with a letter for each minute.
type keylime struct {
	*machine
	verifier string // F: the agents fail; ?: no answer; anything else: they pass
	openbao  string // x: away; p: not allowed; e: just enabled; s: stopped; u: unknown TPM; r: not registered; anything else: done
	agents   int
	logins   int
	asked    []string // the minute and the seconds of each request
	alarms   []string // the minute and the text of each change
}

func (k *keylime) minute() int { return int(k.Elapsed() / time.Minute) }

func (k *keylime) letter(script string) byte { return (script + strings.Repeat(".", 99))[k.minute()] }

func (k *keylime) Failing(context.Context) (map[string]string, error) {
	failing := map[string]string{}
	switch k.letter(k.verifier) {
	case '?':
		return nil, errors.New("no answer")
	case 'F':
		for n := range k.agents {
			failing[fmt.Sprint("a", n)] = "invalid quote"
		}
	}
	return failing, nil
}

func (k *keylime) TPMOf(_ context.Context, name string) (attest.TPMID, error) {
	if k.letter(k.openbao) == 'r' {
		return "", agent.ErrNoTPM
	}
	return attest.TPMID("of-" + name), nil
}

func (k *keylime) LogIn(context.Context) (*bao.Session, error) {
	if k.logins++; k.letter(k.openbao) == 'x' {
		return nil, fmt.Errorf("away at %d", k.minute())
	}
	return new(bao.Session), nil
}

func (k *keylime) Quarantine(_ context.Context, _ *bao.Session, r quarantine.Request) (quarantine.Answer, error) {
	k.asked = append(k.asked, fmt.Sprintf("%d:%ds", k.minute(), r.FailingFor))
	answer := quarantine.Answer{Outcome: quarantine.Done, Host: "web" + string(r.TPMID[4:])}
	switch k.letter(k.openbao) {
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

func (k *keylime) Raise(alarms []agent.Alarm) error {
	text := fmt.Sprint(k.minute())
	for _, one := range alarms {
		text += fmt.Sprint(" ", one.Level, " ", one.Reason)
	}
	k.alarms = append(k.alarms, text)
	return nil
}

// play runs the script, with a reload in each minute.
func (k *keylime) play(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k.machine = newMachine(t)
		ctx, stop := context.WithCancel(t.Context())
		q, ended := NewQuarantines(k, slog.New(slog.NewTextHandler(&k.log, nil)), hint), make(chan struct{})
		go func() { defer close(ended); q.Run(ctx) }()
		for range 2*len(k.verifier) - 1 {
			q.Use(k)
			after(30 * time.Second)
		}
		stop()
		<-ended
		if len(q.Changed()) != min(1, len(k.alarms)) {
			t.Error("the daemon is not asked to look")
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
		logins            int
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
		"enabled needs new looks": {"FFFFFFFFFFFFFFFF", "............e", 3, "2:121s 12:241s 15:121s",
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
			k := &keylime{verifier: row.verifier, openbao: row.openbao, agents: 1}
			k.play(t)
			if asked, alarms := strings.Join(k.asked, " "), strings.Join(k.alarms, "|"); asked != row.asked || alarms != row.alarms || k.logins != row.logins {
				t.Errorf("%d logins, asked at %q, alarms %q", k.logins, asked, alarms)
			}
		})
	}
}

// TestAFleetThatFails costs one login and a bounded number of requests a minute, and each agent has its turn.
func TestAFleetThatFails(t *testing.T) {
	k := &keylime{verifier: "FFFFFFFF", agents: 3*mostAccused + 1}
	k.play(t)
	if last := k.alarms[len(k.alarms)-1]; k.logins != 4 || len(k.asked) != k.agents || !strings.HasSuffix(last, "; and others") || len(last) > 200 ||
		strings.Count(k.log.String(), "Keylime fails an agent") != k.agents {
		t.Errorf("%d logins, %d requests, %s", k.logins, len(k.asked), last)
	}
}
