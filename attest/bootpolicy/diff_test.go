// SPDX-License-Identifier: Apache-2.0

package bootpolicy

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
)

func findingTexts(v *Verdict) (out []string) {
	for _, f := range v.Findings {
		out = append(out, f.Text)
	}
	return out
}

// TestFindingsMentionClosestEntry uses the logs of two real machines to check the messages that an
// operator sees when one machine is evaluated against the other's baseline.
func TestFindingsMentionClosestEntry(t *testing.T) {
	current := observeWithLog(t, noSecureBootLog, defaultSelection)
	previous := observeWithLog(t, noDBXLog, defaultSelection)
	p := singleCheckPolicy(PCRValues, Enforce, baselineOf(observeWithLog(t, cos101, defaultSelection)), Baseline{Entries: []Entry{{State: *previous, From: "db7"}}})
	v := p.Evaluate(current, testTime)
	want := []string{
		"PCR digest " + current.PCRDigest[:12] + "… is not in any current baseline; the closest is the entry from db7, which differs in PCRs 1, 4, 7",
		"PCR 1: moved",
		"PCR 4: /EFI/ubuntu/shimx64.efi: digest 6265b732b005…, was /EFI/ubuntu/shimx64.efi d99c93fcb042…",
		"PCR 7: moved: dbx differs",
	}
	if got := findingTexts(v); !slices.Equal(got, want) {
		t.Fatalf("%q\nwant %q", got, want)
	}
	f := v.Findings[2]
	if *f.PCR != 4 || f.Event != 23 || f.Component != "/EFI/ubuntu/shimx64.efi" || f.Check != PCRValues || f.Rule != attest.RuleBootPolicy {
		t.Errorf("%+v", f)
	}
	if text, err := json.Marshal(v); err != nil || !strings.Contains(string(text), `"pcr":4,"event":23,"component":"/EFI/ubuntu/shimx64.efi"`) {
		t.Error(string(text), err)
	}
}

func TestFindingsDescribePCRChanges(t *testing.T) {
	base := observeWithLog(t, rhel8, defaultSelection)
	changePCR := func(pcr int, mutate func(*State)) *State {
		return mutatedState(base, func(s *State) {
			s.PCRDigest = strings.Repeat("0", 64)
			s.Values[slices.Index(s.PCRs, pcr)] = strings.Repeat("1", 64)
			mutate(s)
		})
	}
	unnamed := mutatedState(base, func(s *State) { s.Components[2].Name = "" })
	for _, tt := range []struct {
		name              string
		current, previous *State
		want              []string
	}{
		{"added", base, changePCR(4, func(s *State) { s.Components = s.Components[:2] }),
			[]string{"PCR 4: grub_linuxefi Kernel: digest e4c0382f98fe… is new"}},
		{"gone", changePCR(4, func(s *State) { s.Components = s.Components[:1] }), base,
			[]string{"PCR 4: moved: /EFI/redhat/grubx64.efi e8a268c431da… is missing"}},
		{"unnamed is new", unnamed, changePCR(4, func(s *State) { s.Components = s.Components[:2] }),
			[]string{"PCR 4: event 77: digest e4c0382f98fe… is new"}},
		{"unnamed is gone", changePCR(4, func(s *State) { s.Components = s.Components[:2] }), unnamed,
			[]string{"PCR 4: moved: e4c0382f98fe… is missing"}},
		{"same components", changePCR(4, func(*State) {}), base, []string{"PCR 4: moved, with the same components"}},
		{"option ROM", changePCR(2, func(s *State) {
			s.Components = append([]Component{{PCR: 2, Event: 9, Digest: strings.Repeat("a", 64), Name: "PciRoot(0x0)"}}, s.Components...)
		}), base, []string{"PCR 2: PciRoot(0x0): digest aaaaaaaaaaaa… is new"}},
		{"Secure Boot and keys", changePCR(7, func(s *State) { s.SecureBoot = "off"; delete(s.Keys, "PK") }), base,
			[]string{"PCR 7: moved: Secure Boot is off, was on, PK differs"}},
		{"keys unknown", changePCR(7, func(s *State) { s.SecureBoot = "unknown"; s.Keys = nil }), base,
			[]string{"PCR 7: moved: Secure Boot is unknown, was on"}},
		{"PCR 7, cause unknown", changePCR(7, func(*State) {}), base, []string{"PCR 7: moved"}},
		{"PCR 0", changePCR(0, func(*State) {}), base, []string{"PCR 0: moved"}},
		{"entry without log", base, changePCR(4, func(s *State) { s.Log = false }), []string{"PCR 4: moved"}},
		{"state without log", changePCR(4, func(s *State) { s.Log = false }), base, []string{"PCR 4: moved"}},
		{"values unknown", changePCR(4, func(s *State) { s.Values = nil }), base, nil},
		{"entry's values unknown", base, changePCR(4, func(s *State) { s.Values = nil }), nil},
	} {
		v := singleCheckPolicy(PCRValues, Enforce, baselineOf(tt.previous)).Evaluate(tt.current, testTime)
		if got := findingTexts(v); v.Accepted || !slices.Equal(got[1:], tt.want) {
			t.Errorf("%s: %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestEntryStringFallsBackToStateID(t *testing.T) {
	s := observeWithLog(t, rhel8, defaultSelection)
	if got := (&Entry{State: *s}).String(); got != "the entry "+s.ID()[:12]+"…" {
		t.Error(got)
	}
}
