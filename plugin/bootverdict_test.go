// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"encoding/hex"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/termsafe"
)

// newAcceptedBootFixture returns a fixture in which all checks are enforced and the boot of host
// spire has been accepted.
func newAcceptedBootFixture(t *testing.T, ttl string) *bootFixture {
	t.Helper()
	f := newBootFixture(t, monitorAllChecks)
	f.captureBaseline(ttl)
	f.setRole("boot", enforceAllExcept())
	f.mustLogin(bootAccepted, true)
	f.mustLogin(bootAccepted, false)
	return f
}

// A cached verdict expires at exactly the same time as the baseline entry that it is based on.
func TestBaselineEntryExpires(t *testing.T) {
	f := newAcceptedBootFixture(t, "1h")
	expires := f.now.Add(time.Hour)
	if v := f.readVerdict("spire", "boot"); v.Until != expires.Format(time.RFC3339) {
		t.Errorf("verdict until %q, want %s", v.Until, expires)
	}
	f.now = expires.Add(-time.Nanosecond)
	f.mustLogin(bootAccepted, false)
	f.now = expires
	f.wantLoginRejected(attest.RuleBootPolicy)
	v := f.readVerdict("spire", "boot")
	if v.Accepted || !v.hasCheckFinding(bootpolicy.PCRValues, "the entry from spire contained it until "+termsafe.Time(expires)) {
		t.Errorf("verdict %+v", v)
	}
	f.write("baseline/fleet/promote", map[string]any{"host": "spire", "role": "boot", "state_id": v.StateID, "ttl": "2h"})
	f.mustLogin(bootAccepted, true)
	laterExpiry := f.now.Add(2 * time.Hour).Format(time.RFC3339)
	if v := f.readVerdict("spire", "boot"); v.Until != laterExpiry {
		t.Errorf("verdict until %q, want %s", v.Until, laterExpiry)
	}
	// Promoting the same state without a TTL must remove the verdict's expiry.
	f.write("baseline/fleet/promote", map[string]any{"host": "spire", "role": "boot", "state_id": v.StateID})
	f.mustLogin(bootAccepted, true)
	if v := f.readVerdict("spire", "boot"); v.Until != "" {
		t.Errorf("verdict until %q, want no expiry", v.Until)
	}
}

// In monitor mode, the boot is evaluated again when the baseline entry expires, and the failures
// are reported.
func TestMonitoredVerdictExpires(t *testing.T) {
	f := newBootFixture(t, monitorAllChecks)
	f.captureBaseline("1h")
	f.mustLogin(bootMonitored, true)
	f.mustLogin(bootMonitored, false)
	f.now = f.now.Add(time.Hour)
	f.mustLogin(bootMonitored, true)
	want := []string{"pcr-values", "secure-boot-keys", "boot-components"}
	if v := f.readVerdict("spire", "boot"); !v.Accepted || !slices.Equal(v.WouldRefuse, want) {
		t.Errorf("verdict %+v, want %v", v, want)
	}
}

// Each case changes an input of the cached verdict, which must then be evaluated again.
func TestCachedVerdictIsInvalidatedByChanges(t *testing.T) {
	other := strings.Repeat("ab", 32)
	for _, tc := range []struct {
		name   string
		change func(*bootFixture)
		want   attest.Rule // empty if the new evaluation accepts the boot
	}{
		{name: "list added to the baseline", change: func(f *bootFixture) { f.write("baseline/fleet", map[string]any{"components": other}) }},
		{name: "entry removed", change: func(f *bootFixture) {
			f.write("baseline/fleet", map[string]any{"remove": f.readVerdict("spire", "boot").StateID})
		}, want: attest.RuleBootPolicy},
		{name: "baseline removed", change: func(f *bootFixture) { f.mustRequest(logical.DeleteOperation, "baseline/fleet", nil) }, want: attest.RuleBootPolicy},
		{name: "another baseline named", change: func(f *bootFixture) { f.write("role/boot", map[string]any{"baselines": "none"}) }, want: attest.RuleBootPolicy},
		{name: "a second baseline named", change: func(f *bootFixture) { f.write("role/boot", map[string]any{"baselines": "none,fleet"}) }},
		{name: "check of the role changed", change: func(f *bootFixture) { f.write("role/boot", map[string]any{"secure_boot": "monitor"}) }},
		{name: "PCRs of the role changed", change: func(f *bootFixture) { f.write("role/boot", map[string]any{"pcrs": "0,2,4,7"}) }, want: attest.RuleBootPolicy},
		{name: "bank of the role changed", change: func(f *bootFixture) { f.write("role/boot", map[string]any{"pcr_bank": "sha384"}) }, want: attest.RuleBootPolicy},
		{name: "digests of the host changed", change: func(f *bootFixture) { f.write("host/spire", map[string]any{"pcr_digests": other}) }},
		{name: "another AK", change: func(f *bootFixture) {
			must.OK(f.t, f.spireTPM.NewAK())
			_, _, err := f.tryLogin(f.spireTPM, "boot")
			must.OK(f.t, err)
		}},
		{name: "another boot", change: func(f *bootFixture) {
			f.reboot(append(defaultBootEvents(), imageLoadEvent(`\EFI\evil.efi`, "evil"))...)
		}, want: attest.RuleBootPolicy},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := newAcceptedBootFixture(t, "")
			tc.change(f)
			if tc.want == "" {
				f.mustLogin(bootAccepted, true)
				f.mustLogin(bootAccepted, false)
				return
			}
			f.wantLoginRejected(tc.want)
			f.wantLoginRejected(tc.want)
		})
	}
}

// The pcr_digests of a host record are enforced even if the role has no checks, and do not apply to
// other hosts.
func TestHostPCRDigestsAreEnforcedPerHost(t *testing.T) {
	f := newBootFixture(t, map[string]any{"baselines": ""})
	f.mustLogin(bootNotChecked, false)
	selection := attest.Selection{Bank: "sha256", PCRs: []int{0, 1, 2, 3, 4, 5, 6, 7, 8}}
	digest := f.spireTPM.Digest(selection)
	if digest != f.secondTPM.Digest(selection) {
		t.Fatal("the two machines differ")
	}
	f.write("host/spire", map[string]any{"pcr_digests": hex.EncodeToString(digest[:])})
	f.write("host/second", map[string]any{"pcr_digests": strings.Repeat("ab", 32)})
	f.mustLogin(bootAccepted, false)
	_, logRequested, err := f.tryLogin(f.secondTPM, "boot")
	wantRefusal(t, err, attest.RuleBootPolicy)
	if !logRequested {
		t.Error("rejected without requesting the event log")
	}
	f.reboot(append(defaultBootEvents(), imageLoadEvent(`\EFI\evil.efi`, "evil"))...)
	f.wantLoginRejected(attest.RuleBootPolicy)
}

func TestVerdictIsCachedPerHostAndRole(t *testing.T) {
	f := newAcceptedBootFixture(t, "")
	f.setRole("other", map[string]any{"baselines": "others", "pcr_values": "enforce"})
	_, logRequested, err := f.tryLogin(f.spireTPM, "other")
	wantRefusal(t, err, attest.RuleBootPolicy)
	if !logRequested {
		t.Error("rejected without requesting the event log")
	}
	if v := f.readVerdict("spire", "boot"); !v.Accepted {
		t.Errorf("another role changed the verdict to %+v", v)
	}
	f.setRole("other", map[string]any{"baselines": "others", "pcr_values": "monitor"})
	auth, logRequested, err := f.tryLogin(f.spireTPM, "other")
	must.OK(t, err)
	if !logRequested || auth.Metadata["boot"] != bootMonitored {
		t.Errorf("boot %s, event log requested: %v", auth.Metadata["boot"], logRequested)
	}
	f.mustLogin(bootAccepted, false)

	// A second host with the same boot state must send its own event log, but only on its first
	// login.
	for _, want := range []bool{true, false} {
		auth, logRequested, err = f.tryLogin(f.secondTPM, "boot")
		must.OK(t, err)
		if logRequested != want || auth.Metadata["boot"] != bootAccepted {
			t.Errorf("boot %s, event log requested: %v, want %v", auth.Metadata["boot"], logRequested, want)
		}
	}
}

// Promotion must add exactly the state that the operator has reviewed.
func TestPromoteRejectsStaleStateID(t *testing.T) {
	f := newBootFixture(t, monitorAllChecks)
	promotion := map[string]any{"host": "spire", "role": "boot", "state_id": strings.Repeat("0", 64)}
	f.wantUserError(logical.UpdateOperation, "baseline/fleet/promote", promotion) // fails because there is no verdict yet
	f.mustLogin(bootMonitored, true)
	promotion["state_id"] = f.readVerdict("spire", "boot").StateID
	f.reboot(append(defaultBootEvents(), imageLoadEvent(`\EFI\evil.efi`, "evil"))...)
	f.mustLogin(bootMonitored, true)
	before := f.snapshot()
	if text := f.wantUserError(logical.UpdateOperation, "baseline/fleet/promote", promotion); !strings.Contains(text, "another state since") {
		t.Errorf("got error %q", text)
	}
	for _, override := range []map[string]any{
		{"host": "second"}, {"host": "nobody"}, {"role": "other"}, {"state_id": ""}, {"ttl": -1}, {"host": ""},
	} {
		data := maps.Clone(promotion)
		data["state_id"] = f.readVerdict("spire", "boot").StateID
		maps.Copy(data, override)
		f.wantUserError(logical.UpdateOperation, "baseline/fleet/promote", data)
	}
	if !maps.Equal(before, f.snapshot()) {
		t.Error("a refused promotion was written")
	}
	promotion["state_id"] = strings.ToUpper(f.readVerdict("spire", "boot").StateID)
	f.write("baseline/fleet/promote", promotion)
	f.write("baseline/fleet/promote", promotion)
	entries := f.mustRequest(logical.ReadOperation, "baseline/fleet", nil).Data["entries"].([]map[string]any)
	if len(entries) != 1 || entries[0]["state_id"] != f.readVerdict("spire", "boot").StateID || entries[0]["from"] != "spire" {
		t.Errorf("entries %v", entries)
	}
}

// A verdict is rewritten only if its content changes, not merely because time has passed.
func TestVerdictIsWrittenOnlyOnChange(t *testing.T) {
	f := newAcceptedBootFixture(t, "")
	f.reboot(append(defaultBootEvents(), imageLoadEvent(`\EFI\evil.efi`, "evil"))...)
	f.wantLoginRejected(attest.RuleBootPolicy)
	first := f.snapshot()
	f.now = f.now.Add(time.Minute)
	f.wantLoginRejected(attest.RuleBootPolicy)
	f.spireTPM.Restart()
	f.wantLoginRejected(attest.RuleBootPolicy)
	if !maps.Equal(first, f.snapshot()) {
		t.Error("the same refusal was written again")
	}
	f.reboot(append(defaultBootEvents(), imageLoadEvent(`\EFI\worse.efi`, "worse"))...)
	f.now = f.now.Add(minVerdictInterval)
	f.wantLoginRejected(attest.RuleBootPolicy)
	second := f.snapshot()
	for key := range second {
		if changed := second[key] != first[key]; changed != (key == verdictPrefix+"spire/boot") {
			t.Errorf("%s: changed %v", key, changed)
		}
	}
	if v := f.readVerdict("spire", "boot"); v.At != f.now.Format(time.RFC3339) || !hasFinding(v, "worse.efi") {
		t.Errorf("verdict %+v", v)
	}
	f.spireTPM.Counters.Firmware = 0xabcd
	f.now = f.now.Add(minVerdictInterval)
	f.wantLoginRejected(attest.RuleBootPolicy)
	if v := f.readVerdict("spire", "boot"); v.Firmware != "000000000000abcd" {
		t.Errorf("verdict %+v", v)
	}
}

// The verdict lists the differences from the previous boot, even without a baseline, until another
// boot differs.
func TestVerdictListsChangedPCRs(t *testing.T) {
	f := newBootFixture(t, map[string]any{"secure_boot": "monitor", "baselines": ""})
	f.mustLogin(bootMonitored, true)
	if v := f.readVerdict("spire", "boot"); v.MovedAt != "" || len(v.Moved) > 0 {
		t.Errorf("the first boot has changes: %+v", v.Moved)
	}
	f.now = f.now.Add(time.Hour)
	at := f.now.Format(time.RFC3339)
	f.reboot(append(defaultBootEvents(), imageLoadEvent(`\EFI\other.efi`, "other"))...)
	f.mustLogin(bootMonitored, true)
	wantMoved := func() {
		t.Helper()
		v := f.readVerdict("spire", "boot")
		if v.MovedAt != at || len(v.Moved) != 1 || v.Moved[0].PCR != 4 || v.Moved[0].Component != "/EFI/other.efi" {
			t.Errorf("at %s: %+v", v.MovedAt, v.Moved)
		}
	}
	wantMoved()
	f.now = f.now.Add(time.Hour)
	f.setRole("boot", map[string]any{"secure_boot": "enforce", "baselines": ""})
	f.mustLogin(bootAccepted, true)
	wantMoved()
	f.reboot(bootEventsWith(eventSecureBoot, secureBootVariableEvent(globalVariableGUID, "SecureBoot", "\x00"))...)
	f.wantLoginRejected(attest.RuleBootPolicy)
	if v := f.readVerdict("spire", "boot"); len(v.Moved) != 2 || !strings.Contains(v.Moved[1].Text, "Secure Boot is off, was on") {
		t.Errorf("%+v", v.Moved)
	}
}

// A verdict must be updated even if only the text of its findings changes, while the boot state and
// the number of findings stay the same.
func TestVerdictFindingsFollowBaselineChanges(t *testing.T) {
	f := newAcceptedBootFixture(t, "")
	f.setRole("boot", map[string]any{"baselines": "keys", "secure_boot_keys": "enforce", "pcr_values": "off", "secure_boot": "off", "boot_components": "off"})
	state, other := f.readVerdict("spire", "boot").State, strings.Repeat("ab", 32)
	for _, variable := range []string{"db", "dbx"} {
		keys := map[string]any{"db": state.Keys["db"], "dbx": state.Keys["dbx"]}
		keys[variable] = other
		f.write("baseline/keys", keys)
		f.wantLoginRejected(attest.RuleBootPolicy)
		if v := f.readVerdict("spire", "boot"); !hasFinding(v, "PCR 7: "+variable+": digest ") || len(v.Findings) != 1 {
			t.Errorf("%s is wrong, the verdict says %+v", variable, v.Findings)
		}
	}
}

// A login that sends only the digest must not erase the details that are stored for that digest.
func TestDigestOnlyLoginKeepsVerdictDetails(t *testing.T) {
	f := newBootFixture(t, monitorAllChecks)
	f.captureBaseline("")
	detailedVerdict := f.readVerdict("spire", "boot")
	f.setRole("boot", enforceAllExcept("secure_boot", "secure_boot_keys", "boot_components"))
	f.mustLogin(bootAccepted, false)
	v := f.readVerdict("spire", "boot")
	if !v.Accepted || v.StateID != detailedVerdict.StateID || len(v.State.Components) != 2 || len(v.WouldRefuse) > 0 {
		t.Errorf("verdict %+v", v)
	}
	f.reboot(bootEventsWith(eventShim, imageLoadEvent(`\EFI\debian\shimx64.efi`, "shim 15.4"))...)
	f.wantLoginRejected(attest.RuleBootPolicy)
	v = f.readVerdict("spire", "boot")
	if v.StateID == detailedVerdict.StateID || !hasFinding(v, "PCR 4: /EFI/debian/shimx64.efi: digest ") {
		t.Errorf("verdict %+v", v)
	}
	// For the second host, only the digest is known until a check requests its log.
	for _, wantComponents := range []int{0, 2} {
		_, _, err := f.tryLogin(f.secondTPM, "boot")
		must.OK(t, err)
		if v := f.readVerdict("second", "boot"); !v.Accepted || len(v.State.Components) != wantComponents {
			t.Errorf("verdict %+v", v)
		}
		f.setRole("boot", map[string]any{"secure_boot": "monitor"})
	}
	f.setRole("boot", map[string]any{"secure_boot": "off"})
	// After this promotion, both boot states are accepted by their digest alone. The verdict must
	// describe the current boot.
	f.write("baseline/fleet/promote", map[string]any{"host": "spire", "role": "boot", "state_id": v.StateID})
	f.mustLogin(bootAccepted, false)
	f.reboot(defaultBootEvents()...)
	f.mustLogin(bootAccepted, false)
	if v := f.readVerdict("spire", "boot"); v.State.PCRDigest != detailedVerdict.State.PCRDigest || !v.Accepted {
		t.Errorf("verdict %+v", v)
	}
}

// A host whose event log is missing or invalid can still have its state promoted to a baseline. It
// then passes the pcr_values check, but no check that needs the log.
func TestBootChecksWithoutUsableEventLog(t *testing.T) {
	sha1Only, err := os.ReadFile("../attest/eventlog/testdata/logs/debian-10.bin")
	must.OK(t, err)
	for name, log := range map[string][]byte{"no log": nil, "garbage log": {1, 2, 3}, "log of SHA-1": sha1Only} {
		t.Run(name, func(t *testing.T) {
			f := newBootFixture(t, map[string]any{"pcr_values": "monitor"})
			f.spireTPM.Events = nil
			f.spireTPM.RawLog = log
			f.mustLogin(bootMonitored, true)
			v := f.readVerdict("spire", "boot")
			if v.State.Log || len(v.State.Values) != 9 || !slices.Equal(v.WouldRefuse, []string{"pcr-values"}) {
				t.Errorf("verdict %+v", v)
			}
			f.write("baseline/fleet/promote", map[string]any{"host": "spire", "role": "boot", "state_id": v.StateID})
			f.setRole("boot", map[string]any{"pcr_values": "enforce"})
			f.mustLogin(bootAccepted, false)
			must.OK(t, f.spireTPM.Extend(tpm2.TPMAlgSHA256, 4, make([]byte, 32)))
			f.wantLoginRejected(attest.RuleBootPolicy)
			if v := f.readVerdict("spire", "boot"); !hasFinding(v, "PCR 4: moved") {
				t.Errorf("verdict %+v", v)
			}
			f.setRole("boot", map[string]any{"pcr_values": "monitor", "secure_boot": "enforce"})
			f.wantLoginRejected(attest.RuleEventLog)
		})
	}
}

// The would_refuse statistic counts every accepted login that failed a check in monitor mode.
func TestMonitorModeFailuresAreCounted(t *testing.T) {
	f := newBootFixture(t, monitorAllChecks)
	f.reboot(bootEventsWith(eventSecureBoot, secureBootVariableEvent(globalVariableGUID, "SecureBoot", "\x00"))...)
	for range 3 {
		_, _, err := f.tryLogin(f.spireTPM, "boot")
		must.OK(t, err)
	}
	f.setRole("boot", map[string]any{"pcr_values": "enforce"})
	f.wantLoginRejected(attest.RuleBootPolicy) // a rejected login is not counted
	for _, check := range []bootpolicy.Check{bootpolicy.PCRValues, bootpolicy.SecureBoot, bootpolicy.SecureBootKeys, bootpolicy.BootComponents} {
		if n := f.wouldRefuseCount(check); n != 3 {
			t.Errorf("%s: %d, want 3", check, n)
		}
	}
}

// The host list includes each host's boot status, so that operators need not read a hundred
// thousand verdicts.
func TestHostListShowsBootStatus(t *testing.T) {
	f := newBootFixture(t, map[string]any{"pcr_values": "off", "baselines": ""})
	wantSummary := func(boot string, rule any, wouldRefuse ...string) {
		t.Helper()
		h := f.mustRequest(logical.ListOperation, "hosts/detailed", nil).Data["key_info"].(map[string]any)["spire"].(map[string]any)
		if got := h["last_refusal"].(map[string]any)["rule"]; h["boot"] != boot || !slices.Equal(h["would_refuse"].([]string), wouldRefuse) || got != rule {
			t.Errorf("boot %q, would refuse %q, refused by %v", h["boot"], h["would_refuse"], got)
		}
	}
	wantSummary("", nil)
	f.mustLogin(bootNotChecked, false)
	wantSummary("", nil)
	f.captureBaseline("")
	f.setRole("boot", map[string]any{"secure_boot": "enforce", "secure_boot_keys": "monitor"})
	f.mustLogin(bootAccepted, true)
	wantSummary("accepted", nil)
	f.setRole("boot", monitorAllChecks)
	f.reboot(bootEventsWith(eventSecureBoot, secureBootVariableEvent(globalVariableGUID, "SecureBoot", "\x00"))...)
	f.mustLogin(bootMonitored, true)
	wantSummary("monitored", nil, "pcr-values", "secure-boot")
	f.setRole("boot", map[string]any{"secure_boot": "enforce"})
	f.wantLoginRejected(attest.RuleBootPolicy)
	wantSummary("monitored", "boot-policy", "pcr-values", "secure-boot")
}

// Component names are controlled by the host, so they must be escaped before they reach a terminal.
func TestComponentNamesAreEscaped(t *testing.T) {
	const hostileName = "\\EFI\\\x1b[2J\x07\u202e\u009b31m\n: accepted\\x.efi"
	f := newAcceptedBootFixture(t, "")
	evil := imageLoadEvent(hostileName, "evil")
	rawEvent := attacker.Event{PCR: 2, Type: 0x80000004, Data: []byte("\x1b]0;owned\x07"), Digests: evil.Digests}
	f.reboot(append(defaultBootEvents(), evil, rawEvent)...)
	f.wantLoginRejected(attest.RuleBootPolicy)
	v := f.readVerdict("spire", "boot") // readVerdict fails the test on unprintable characters
	const want = `/EFI/\x1b\x5b2J\x07\u202e\u009b31m\x0a\x3a accepted/x.efi`
	if !slices.ContainsFunc(v.Findings, func(f finding) bool {
		return f.Component == want && strings.HasPrefix(f.Text, "PCR 4: "+want+": digest ")
	}) {
		t.Errorf("findings %+v", v.Findings)
	}
	for _, control := range []string{"\x1b", "\x07", "\u202e", "\u009b", `\u001b`, `\u0007`} {
		if strings.Contains(f.logs.String(), control) {
			t.Errorf("the log has %q", control)
		}
	}
}

func TestEventLogSizeLimit(t *testing.T) {
	f := newAcceptedBootFixture(t, "")
	log, err := f.spireTPM.EventLog()
	must.OK(t, err)
	f.write("config", map[string]any{"max_event_log": len(log) - 1})
	f.mustLogin(bootAccepted, false) // a cached verdict needs no log
	f.reboot(defaultBootEvents()[1:]...)
	log, err = f.spireTPM.EventLog()
	must.OK(t, err)
	f.write("config", map[string]any{"max_event_log": len(log) - 1})
	f.wantLoginRejected(attest.RuleSize)
	f.write("config", map[string]any{"max_event_log": len(log)})
	f.wantLoginRejected(attest.RuleBootPolicy)
	if v := f.readVerdict("spire", "boot"); !hasFinding(v, "PCR 0: moved") {
		t.Errorf("verdict %s", fmt.Sprint(v.Findings))
	}
}
