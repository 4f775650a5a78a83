// SPDX-License-Identifier: Apache-2.0

package bootpolicy

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestParseMode(t *testing.T) {
	for _, name := range []string{"off", "monitor", "enforce"} {
		if m, err := ParseMode(name); err != nil || string(m) != name {
			t.Errorf("%s: %v, %v", name, m, err)
		}
	}
	for _, name := range []string{"", "Off", "on", "enforced", "monitor "} {
		if m, err := ParseMode(name); err == nil || m != Enforce {
			t.Errorf("%q: %v, %v", name, m, err)
		}
	}
}

func TestPolicyNeeds(t *testing.T) {
	for _, tt := range []struct {
		p    *Policy
		want Needs
	}{
		{singleCheckPolicy(PCRValues, Off), Needs{}},
		{singleCheckPolicy(PCRValues, Enforce), Needs{Digest: true}},
		{singleCheckPolicy(PCRValues, Monitor), Needs{Digest: true}},
		{singleCheckPolicy(SecureBoot, Monitor), Needs{Digest: true, Log: true}},
		{singleCheckPolicy(SecureBootKeys, Enforce), Needs{Digest: true, Log: true}},
		{singleCheckPolicy(BootComponents, "typo"), Needs{Digest: true, Log: true}},
		{new(Policy), Needs{Digest: true, Log: true}},
	} {
		if got := tt.p.Needs(); got != tt.want {
			t.Errorf("%v: %+v", tt.p.modes(), got)
		}
	}
}

func TestPolicyJSONRoundTrip(t *testing.T) {
	p := &Policy{PCRValues: Enforce, SecureBoot: Monitor, SecureBootKeys: Off, BootComponents: Off,
		Baselines:   []Baseline{baselineOf(observeWithLog(t, rhel8, defaultSelection)).expiringAt(testTime), {PCRDigests: []string{"a"}}},
		HostDigests: []string{"b"}}
	text, err := json.Marshal(p)
	must.OK(t, err)
	got := new(Policy)
	if err := json.Unmarshal(text, got); err != nil || !reflect.DeepEqual(got, p) {
		t.Errorf("%+v, %v", got, err)
	}
}

func TestBaselineCheck(t *testing.T) {
	d32 := strings.Repeat("ab", 32)
	d48 := strings.Repeat("ab", 48)
	valid := Baseline{
		PCRDigests: []string{d32}, Components: []string{d32, d48},
		Keys: map[string][]string{"PK": {d32}, "KEK": {d32}, "db": {d32}, "dbx": {d32, d32}},
	}
	if err := valid.Check(); err != nil {
		t.Error(err)
	}
	for name, b := range map[string]Baseline{
		"PCR digest of SHA-384":  {PCRDigests: []string{d48}},
		"PCR digest in capitals": {PCRDigests: []string{strings.ToUpper(d32)}},
		"PCR digest empty":       {PCRDigests: []string{""}},
		"component of SHA-1":     {Components: []string{d32[:40]}},
		"component no hex":       {Components: []string{"z" + d32[1:]}},
		"key's name":             {Keys: map[string][]string{"DB": {d32}}},
		"key's digest":           {Keys: map[string][]string{"db": {d48}}},
		"key absent":             {Keys: map[string][]string{"db": {notMeasuredDigest}}},
		"too many":               {Components: make([]string, MaxListed+1)},
		"too many entries":       {Entries: make([]Entry, MaxEntries+1)},
	} {
		if b.Check() == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}
