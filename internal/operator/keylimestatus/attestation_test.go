// SPDX-License-Identifier: Apache-2.0

package keylimestatus

import (
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/shared/keylimestate"
)

func TestViolationHintDependsOnPolicyKind(t *testing.T) {
	for reason, want := range map[string]string{
		"invalid quote, ima.validation.ima-ng.not_in_allowlist": "omen runtime-policy check base web",
		"invalid quote, pcr_validation.invalid_pcr_15":          runline.ShowViolations().String(),
	} {
		e := attestationExplainer{host: "web",
			Status: keylimestate.Status{Reason: reason, Violation: true, Policy: "base"}}
		var a Attestation
		e.explainFailure(&a)
		if a.Command != want {
			t.Errorf("%s: got %q, want %q", reason, a.Command, want)
		}
	}
}

func TestOnlyLogMismatchHintNamesQuickRebootAndForgedLog(t *testing.T) {
	for reason, want := range map[string]bool{
		"invalid quote, ima.pcr_mismatch":                  true,
		"invalid quote, quote_validation.quote_validation": false,
	} {
		e := attestationExplainer{host: "web", active: true,
			Settings: new(keylimestate.Settings)}
		e.Status.Reason = reason
		var a Attestation
		e.explainFailure(&a)
		for _, cause := range []string{"quick reboot", "forged log"} {
			if strings.Contains(a.Hint, cause) != want {
				t.Errorf("%s, %s: got the hint %q", reason, cause, a.Hint)
			}
		}
		// Clearing the failure is not harmless if the log was forged.
		if a.Command != runline.ShowHost("web").String() {
			t.Errorf("%s: got the command %q", reason, a.Command)
		}
	}
}

func TestOnlyNewHostWithoutVerdictIsWaiting(t *testing.T) {
	current := &keylimestate.Poll{Interval: 60}
	for name, tc := range map[string]struct {
		poll  *keylimestate.Poll
		state keylimestate.State
		age   time.Duration
		want  string
	}{
		"no poll yet":    {nil, "", time.Minute, "waiting"},
		"no verdict yet": {current, "", time.Minute, "waiting"},
		"overdue":        {nil, "", time.Hour, "unknown"},
		"failed poll":    {&keylimestate.Poll{Error: "cannot read the verifier"}, "", time.Minute, "unknown"},
		"failing":        {current, keylimestate.Failing, time.Minute, "failing"},
	} {
		record := keylimestate.Record{Settings: new(keylimestate.Settings)}
		record.Status.State = tc.state
		index := NewAttestations(&keylimestate.Fleet{Poll: tc.poll, Hosts: []keylimestate.Host{{Name: "node1", Active: true, Record: record}}})
		a := index.ForHost("node1", true)
		index.MarkIfWaiting(a, tc.age)
		if a.Summary() != tc.want {
			t.Errorf("%s: %s", name, a.Summary())
		}
	}
}

func TestKeepStatesKeepsBindingButNotSettings(t *testing.T) {
	read := func(revision int64) *Attestations {
		record := keylimestate.Record{Settings: &keylimestate.Settings{Revision: revision}, Binding: &keylimestate.Binding{Revision: revision}}
		return NewAttestations(&keylimestate.Fleet{Hosts: []keylimestate.Host{{Name: "web", Record: record}}})
	}
	current := read(2)
	current.KeepStates(read(1))
	for _, record := range []keylimestate.Record{current.Record("web"), current.Hosts[0].Record} {
		if record.Binding.Revision != 1 || record.Settings.Revision != 2 {
			t.Errorf("got the binding %+v and the settings %+v", record.Binding, record.Settings)
		}
	}
}

func TestUnreadableLogHintSuggestsResetOnlyForManagedPushAgent(t *testing.T) {
	for name, tc := range map[string]struct {
		settings        *keylimestate.Settings
		push, wantReset bool
	}{
		"managed push agent":   {settings: new(keylimestate.Settings), push: true, wantReset: true},
		"managed pull agent":   {settings: new(keylimestate.Settings)},
		"unmanaged push agent": {push: true},
	} {
		var e attestationExplainer
		e.Settings = tc.settings
		e.Binding = new(keylimestate.Binding)
		e.Status.Push = tc.push
		e.Status.IMA = keylimestate.IMAUnreadable
		var a Attestation
		e.explainAttested(&a)
		if strings.Contains(a.Hint, "omen apply") != tc.wantReset || a.Command != "" {
			t.Errorf("%s: got the hint %q and the command %q", name, a.Hint, a.Command)
		}
	}
}

func TestKeptRuntimePolicyAppliesUnlessSettingsReplaceIt(t *testing.T) {
	kept := keylimestate.Policies{Runtime: "omen-kept-1"}
	records := []keylimestate.Record{{Binding: &keylimestate.Binding{ManualPolicies: kept}}, {InheritedPolicies: kept}}
	for settings, want := range map[keylimestate.Settings]string{
		{ReplacePolicy: true}:                 kept.Runtime,
		{Policy: "base"}:                      kept.Runtime,
		{Policy: "base", ReplacePolicy: true}: "",
	} {
		for _, record := range records {
			if got := KeptRuntimePolicy(record, settings); got != want {
				t.Errorf("%+v with %+v: got %q, want %q", record, settings, got, want)
			}
		}
	}
}
