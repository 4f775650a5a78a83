// SPDX-License-Identifier: Apache-2.0

package bootpolicy

import (
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/util/pcr7"
)

// singleCheckPolicy returns a policy in which check has the given mode and all other checks are
// off.
func singleCheckPolicy(check Check, mode Mode, baselines ...Baseline) *Policy {
	p := &Policy{PCRValues: Off, SecureBoot: Off, SecureBootKeys: Off, BootComponents: Off, Baselines: baselines}
	switch check {
	case PCRValues:
		p.PCRValues = mode
	case SecureBoot:
		p.SecureBoot = mode
	case SecureBootKeys:
		p.SecureBootKeys = mode
	case BootComponents:
		p.BootComponents = mode
	}
	return p
}

func baselineOf(states ...*State) (b Baseline) {
	for _, s := range states {
		b.Entries = append(b.Entries, Entry{State: *s, From: "web1"})
	}
	return b
}

func (b Baseline) expiringAt(expires time.Time) Baseline {
	for i := range b.Entries {
		b.Entries[i].Expires = expires
	}
	return b
}

// mutatedState returns a deep copy of s to which mutate has been applied.
func mutatedState(s *State, mutate func(*State)) *State {
	text, err := json.Marshal(s)
	if err != nil {
		panic(err)
	}
	c := new(State)
	if err := json.Unmarshal(text, c); err != nil {
		panic(err)
	}
	mutate(c)
	return c
}

const noRefusal = attest.Rule("") // expected rule for an accepted state

// TestEachCheckInEachMode evaluates every case with only one check enabled, once in each mode.
func TestEachCheckInEachMode(t *testing.T) {
	rhel := observeWithLog(t, rhel8, defaultSelection)
	ubuntu := observeWithLog(t, noSecureBootLog, defaultSelection)
	noLog := observeWithoutLog(t, rhel8, defaultSelection)
	onlyPCR7 := observeWithLog(t, rhel8, pcr7Selection)
	digests := Baseline{PCRDigests: []string{ubuntu.PCRDigest, rhel.PCRDigest}}
	keyList := func(name, digest string) Baseline { return Baseline{Keys: map[string][]string{name: {digest}}} }
	shim := Baseline{Components: []string{rhel.Components[0].Digest}}
	loaders := Baseline{Components: []string{rhel.Components[1].Digest, rhel.Components[2].Digest}}
	for _, tt := range []struct {
		name      string
		check     Check
		state     *State
		baselines []Baseline
		wantRule  attest.Rule
		wantText  string
	}{
		{"captured", PCRValues, rhel, []Baseline{baselineOf(ubuntu, rhel)}, noRefusal, ""},
		{"captured, no log", PCRValues, noLog, []Baseline{baselineOf(rhel)}, noRefusal, ""},
		{"in a list", PCRValues, rhel, []Baseline{{}, digests}, noRefusal, ""},
		{"digest only", PCRValues, mutatedState(noLog, func(s *State) { s.Values = nil }), []Baseline{digests}, noRefusal, ""},
		{"in none", PCRValues, rhel, []Baseline{baselineOf(ubuntu)}, attest.RuleBootPolicy, "the closest is the entry from web1"},
		{"no baseline", PCRValues, rhel, nil, attest.RuleBootPolicy, "is not in any current baseline"},
		{"same digest, other selection", PCRValues, rhel, []Baseline{baselineOf(mutatedState(rhel, func(s *State) { s.PCRs[1] = 6 }))}, attest.RuleBootPolicy, "is not in any current baseline"},
		{"same digest, other bank", PCRValues, rhel, []Baseline{baselineOf(mutatedState(rhel, func(s *State) { s.Bank = "sha384" }))}, attest.RuleBootPolicy, "is not in any current baseline"},

		{"on", SecureBoot, rhel, nil, noRefusal, ""},
		{"off", SecureBoot, ubuntu, []Baseline{baselineOf(ubuntu)}, attest.RuleBootPolicy, "Secure Boot is off"},
		{"no log", SecureBoot, noLog, nil, attest.RuleEventLog, "no event log"},
		{"unknown", SecureBoot, mutatedState(rhel, func(s *State) {
			s.SecureBoot = "unknown"
			s.SecureBootReason = "event 3 is odd"
		}), nil, attest.RuleEventLog, "event 3 is odd"},
		{"unrecognized value", SecureBoot, mutatedState(rhel, func(s *State) { s.SecureBoot = "" }), nil, attest.RuleEventLog, "unknown"},
		{"PCR 7 not quoted", SecureBoot, observeWithLog(t, rhel8, attest.Selection{Bank: "sha256", PCRs: []int{0, 4}}), nil, attest.RuleEventLog, "PCR 7 is not quoted"},

		{"captured", SecureBootKeys, rhel, []Baseline{baselineOf(ubuntu, rhel)}, noRefusal, ""},
		{"each from another entry", SecureBootKeys, rhel, []Baseline{baselineOf(
			mutatedState(rhel, func(s *State) { s.Keys["db"] = s.Keys["PK"] }), mutatedState(rhel, func(s *State) { s.Keys["dbx"] = s.Keys["PK"] }))}, noRefusal, ""},
		{"in a list", SecureBootKeys, rhel, []Baseline{keyList("dbx", rhel.Keys["dbx"])}, noRefusal, ""},
		{"other dbx", SecureBootKeys, observeWithLog(t, noDBXLog, defaultSelection), []Baseline{baselineOf(rhel)}, attest.RuleBootPolicy, "PCR 7: dbx: digest e3b0c44298fc… is not in any current baseline"},
		{"not in the list", SecureBootKeys, rhel, []Baseline{keyList("db", rhel.Keys["dbx"])}, attest.RuleBootPolicy, "PCR 7: db: digest"},
		{"not measured", SecureBootKeys, mutatedState(rhel, func(s *State) { delete(s.Keys, "dbx") }), []Baseline{baselineOf(rhel)}, attest.RuleBootPolicy, "dbx was not measured"},
		{"not measured, as captured", SecureBootKeys, mutatedState(rhel, func(s *State) { delete(s.Keys, "dbx") }), []Baseline{baselineOf(mutatedState(rhel, func(s *State) { delete(s.Keys, "dbx") }))}, noRefusal, ""},
		{"measured, captured without", SecureBootKeys, rhel, []Baseline{baselineOf(mutatedState(rhel, func(s *State) { delete(s.Keys, "dbx") }))}, attest.RuleBootPolicy, "dbx: digest"},
		{"nothing listed", SecureBootKeys, rhel, nil, attest.RuleBootPolicy, "no current baseline lists Secure Boot keys"},
		{"no keys listed", SecureBootKeys, rhel, []Baseline{digests, shim, baselineOf(noLog)}, attest.RuleBootPolicy, "no current baseline lists Secure Boot keys"},
		{"entry of an unknown state", SecureBootKeys, rhel, []Baseline{baselineOf(mutatedState(rhel, func(s *State) { s.SecureBoot = "unknown" }))}, attest.RuleBootPolicy, "no current baseline lists Secure Boot keys"},
		{"list of no digests", SecureBootKeys, rhel, []Baseline{{Keys: map[string][]string{"db": {}}}}, attest.RuleBootPolicy, "no current baseline lists Secure Boot keys"},
		{"no log", SecureBootKeys, noLog, []Baseline{baselineOf(rhel)}, attest.RuleEventLog, "no event log"},

		{"captured", BootComponents, rhel, []Baseline{baselineOf(rhel)}, noRefusal, ""},
		{"of two lists", BootComponents, rhel, []Baseline{shim, loaders}, noRefusal, ""},
		{"of list and entry", BootComponents, rhel, []Baseline{shim, baselineOf(mutatedState(rhel, func(s *State) { s.Components = s.Components[1:] }))}, noRefusal, ""},
		{"one unknown", BootComponents, rhel, []Baseline{loaders}, attest.RuleBootPolicy, "PCR 4: /EFI/redhat/shimx64.efi: digest 40d6cae02973… is not in any current baseline"},
		{"one unknown and unnamed", BootComponents, rhel, []Baseline{shim}, attest.RuleBootPolicy, "PCR 4: /EFI/redhat/grubx64.efi"},
		{"nothing listed", BootComponents, rhel, []Baseline{digests, baselineOf(noLog)}, attest.RuleBootPolicy, "no current baseline lists components"},
		{"nothing booted", BootComponents, mutatedState(rhel, func(s *State) { s.Components = nil }), []Baseline{baselineOf(rhel)}, attest.RuleEventLog, "PCR 4: no boot loader or kernel was measured"},
		{"option ROMs only", BootComponents, mutatedState(rhel, func(s *State) {
			s.Components = s.Components[:1]
			s.Components[0].PCR = 2
		}), []Baseline{baselineOf(rhel)}, attest.RuleEventLog, "PCR 4: no boot loader or kernel was measured"},
		{"a loader in PCR 2", BootComponents, mutatedState(rhel, func(s *State) {
			s.Components = s.Components[len(s.Components)-1:]
			s.Components[0].PCR = 2
			s.Components[0].Loader = true
		}), []Baseline{baselineOf(rhel)}, noRefusal, ""},
		{"too many components", BootComponents, mutatedState(rhel, func(s *State) { s.MoreComponents = true }), []Baseline{baselineOf(rhel)}, attest.RuleBootPolicy, "more than 64 components"},
		{"PCR 4 not quoted", BootComponents, onlyPCR7, []Baseline{baselineOf(rhel)}, attest.RuleEventLog, "PCR 4 is not quoted"},
		{"no log", BootComponents, noLog, []Baseline{baselineOf(rhel)}, attest.RuleEventLog, "no event log"},
	} {
		t.Run(string(tt.check)+"/"+tt.name, func(t *testing.T) {
			checkEnforcedVerdict(t, singleCheckPolicy(tt.check, Enforce, tt.baselines...), tt.state, tt.wantRule, tt.wantText)
			checkEnforcedVerdict(t, singleCheckPolicy(tt.check, "enforced", tt.baselines...), tt.state, tt.wantRule, tt.wantText)
			checkMonitoredVerdict(t, singleCheckPolicy(tt.check, Monitor, tt.baselines...), tt.state, tt.check, tt.wantRule, tt.wantText)
			if v := singleCheckPolicy(tt.check, Off, tt.baselines...).Evaluate(tt.state, testTime); !v.Accepted || len(v.Findings) != 0 {
				t.Errorf("off: %+v", v)
			}
		})
	}
}

func checkEnforcedVerdict(t *testing.T, p *Policy, s *State, rule attest.Rule, text string) {
	t.Helper()
	v := p.Evaluate(s, testTime)
	if rule == noRefusal {
		if !v.Accepted || v.Err() != nil || len(v.Findings) != 0 || len(v.WouldRefuse) != 0 {
			t.Errorf("enforce: %+v", v)
		}
		return
	}
	var r *attest.Refusal
	if v.Accepted || !errors.As(v.Err(), &r) || r.Rule != rule || !strings.Contains(r.Detail, text) || len(v.WouldRefuse) != 0 {
		t.Errorf("enforce: %v of %+v; want %s, %q", v.Err(), v, rule, text)
	}
	if f := v.Findings[0]; f.Mode != Enforce || f.Text == "" {
		t.Errorf("enforce: %+v", f)
	}
}

func checkMonitoredVerdict(t *testing.T, p *Policy, s *State, check Check, rule attest.Rule, text string) {
	t.Helper()
	v := p.Evaluate(s, testTime)
	if !v.Accepted || v.Err() != nil || (len(v.Findings) > 0) != (rule != noRefusal) {
		t.Errorf("monitor: %+v", v)
	}
	if rule == noRefusal {
		return
	}
	f := v.Findings[0]
	if !slices.Equal(v.WouldRefuse, []Check{check}) || f.Mode != Monitor || f.Check != check || f.Rule != rule || !strings.Contains(f.Text, text) {
		t.Errorf("monitor: %+v", v)
	}
}

func TestPolicyDeniesByDefault(t *testing.T) {
	rhel := observeWithLog(t, rhel8, defaultSelection)
	for name, v := range map[string]*Verdict{
		"nil verdict":   nil,
		"zero verdict":  {},
		"no state":      singleCheckPolicy(PCRValues, Off).Evaluate(nil, testTime),
		"zero policy":   new(Policy).Evaluate(rhel, testTime),
		"unknown modes": (&Policy{PCRValues: "OFF", SecureBoot: "none", SecureBootKeys: "Monitor", BootComponents: " off"}).Evaluate(rhel, testTime),
		"zero state":    singleCheckPolicy(PCRValues, Enforce, baselineOf(rhel)).Evaluate(&State{}, testTime),
	} {
		var r *attest.Refusal
		if err := v.Err(); !errors.As(err, &r) || r.Rule != attest.RuleBootPolicy {
			t.Errorf("%s: %v", name, err)
		}
		if v != nil && v.Accepted {
			t.Errorf("%s: accepted", name)
		}
	}
	if v := singleCheckPolicy(PCRValues, Off).Evaluate(rhel, testTime); !v.Accepted {
		t.Error("all off refuses")
	}
}

func TestHostDigestsAreAccepted(t *testing.T) {
	rhel := observeWithLog(t, rhel8, defaultSelection)
	p := singleCheckPolicy(PCRValues, Enforce)
	p.HostDigests = []string{rhel.PCRDigest}
	if v := p.Evaluate(rhel, testTime); !v.Accepted || !v.Until.IsZero() {
		t.Errorf("%+v", v)
	}
	p.HostDigests = []string{observeWithLog(t, noSecureBootLog, defaultSelection).PCRDigest}
	if v := p.Evaluate(rhel, testTime); v.Accepted {
		t.Errorf("%+v", v)
	}
}

// TestMixedCheckModes checks that a failing monitored check neither
// rejects a host nor prevents an enforced check from rejecting it.
func TestMixedCheckModes(t *testing.T) {
	secureBootOff := observeWithLog(t, noSecureBootLog, defaultSelection)
	p := &Policy{PCRValues: Enforce, SecureBoot: Monitor, SecureBootKeys: Off, BootComponents: Monitor, Baselines: []Baseline{baselineOf(secureBootOff)}}
	v := p.Evaluate(secureBootOff, testTime)
	if !v.Accepted || !slices.Equal(v.WouldRefuse, []Check{SecureBoot}) || len(v.Findings) != 1 {
		t.Errorf("%+v", v)
	}
	v = p.Evaluate(observeWithLog(t, noDBXLog, defaultSelection), testTime)
	if v.Accepted || !slices.Equal(v.WouldRefuse, []Check{SecureBoot, BootComponents}) || v.Err() == nil {
		t.Errorf("%+v", v)
	}
}

func TestVerdictExpiresWithBaselineEntry(t *testing.T) {
	rhel := observeWithLog(t, rhel8, defaultSelection)
	ubuntu := observeWithLog(t, noSecureBootLog, defaultSelection)
	soon := testTime.Add(time.Hour)
	late := testTime.Add(48 * time.Hour)
	list := Baseline{Components: []string{rhel.Components[0].Digest, rhel.Components[1].Digest}}
	allChecks := &Policy{Baselines: []Baseline{baselineOf(rhel).expiringAt(late)}}
	for _, tt := range []struct {
		name         string
		p            *Policy
		at           time.Time
		wantUntil    time.Time
		wantAccepted bool
	}{
		{"never", singleCheckPolicy(PCRValues, Enforce, baselineOf(rhel)), testTime, time.Time{}, true},
		{"soon", singleCheckPolicy(PCRValues, Enforce, baselineOf(rhel).expiringAt(soon)), testTime, soon, true},
		{"expires at that instant", singleCheckPolicy(PCRValues, Enforce, baselineOf(rhel).expiringAt(soon)), soon, time.Time{}, false},
		{"expired", singleCheckPolicy(PCRValues, Enforce, baselineOf(rhel).expiringAt(soon)), late, time.Time{}, false},
		{"the later of two", singleCheckPolicy(PCRValues, Enforce, baselineOf(rhel).expiringAt(late), baselineOf(rhel).expiringAt(soon)), testTime, late, true},
		{"a list too", singleCheckPolicy(PCRValues, Enforce, baselineOf(rhel).expiringAt(soon), Baseline{PCRDigests: []string{rhel.PCRDigest}}), testTime, time.Time{}, true},
		{"unrelated entry expires", singleCheckPolicy(PCRValues, Enforce, baselineOf(ubuntu).expiringAt(soon), baselineOf(rhel)), testTime, time.Time{}, true},
		{"keys", singleCheckPolicy(SecureBootKeys, Enforce, baselineOf(rhel).expiringAt(soon)), testTime, soon, true},
		{"keys expired", singleCheckPolicy(SecureBootKeys, Enforce, baselineOf(rhel).expiringAt(soon)), soon, time.Time{}, false},
		{"one component relies on the entry", singleCheckPolicy(BootComponents, Enforce, baselineOf(rhel).expiringAt(soon), list), testTime, soon, true},
		{"components expired", singleCheckPolicy(BootComponents, Enforce, baselineOf(rhel).expiringAt(soon), list), soon, time.Time{}, false},
		{"the later for components", singleCheckPolicy(BootComponents, Enforce, baselineOf(rhel).expiringAt(soon), baselineOf(rhel).expiringAt(late)), testTime, late, true},
		{"all checks", allChecks, testTime, late, true},
		{"monitored", singleCheckPolicy(PCRValues, Monitor, baselineOf(rhel).expiringAt(soon)), testTime, soon, true},
	} {
		if v := tt.p.Evaluate(rhel, tt.at); v.Accepted != tt.wantAccepted || !v.Until.Equal(tt.wantUntil) {
			t.Errorf("%s: %+v", tt.name, v)
		}
	}
	v := singleCheckPolicy(PCRValues, Enforce, baselineOf(rhel).expiringAt(soon)).Evaluate(rhel, late)
	if text := v.Findings[0].Text; !strings.HasSuffix(text, "; the entry from web1 contained it until 2026-03-01 13:00:00 UTC") {
		t.Error(text)
	}
}

func TestFindingsAreBounded(t *testing.T) {
	s := mutatedState(observeWithLog(t, rhel8, defaultSelection), func(s *State) {
		for range MaxComponents - len(s.Components) {
			s.Components = append(s.Components, s.Components[0])
		}
	})
	v := singleCheckPolicy(BootComponents, Enforce).Evaluate(s, testTime)
	if n := len(v.Findings); n != maxFindings+1 || v.Findings[n-1].Text != "and 49 more" || v.Findings[n-1].Mode != Enforce {
		t.Errorf("%+v", v)
	}
}

func TestKeysAreCheckedWithoutSecureBootVariable(t *testing.T) {
	state := observeWithLog(t, rhel8, attest.Selection{Bank: "sha256", PCRs: []int{7}})
	state.SecureBoot = "unknown"
	state.SecureBootReason = pcr7.NotLogged
	for check, want := range map[Check]bool{SecureBoot: false, SecureBootKeys: true} {
		if v := singleCheckPolicy(check, Enforce, baselineOf(state)).Evaluate(state, testTime); v.Accepted != want {
			t.Errorf("%s: got %+v", check, v)
		}
	}
}
