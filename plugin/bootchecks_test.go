// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"bytes"
	"maps"
	"os"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

// Each case boots a variation of the captured baseline and lists the finding that each check must
// report. Every check runs in every mode.
func TestBootChecksInEachMode(t *testing.T) {
	const noFinding = "" // expected finding of a check that passes
	eventLogRule := attest.RuleEventLog
	for _, tc := range []struct {
		name         string
		events       []attacker.Event
		noLog        bool
		wantRule     attest.Rule // defaults to boot-policy
		wantFindings [4]string   // expected finding of each of the four boot checks
	}{
		{name: "as captured", events: defaultBootEvents()},
		{name: "Secure Boot off", events: bootEventsWith(eventSecureBoot, secureBootVariableEvent(globalVariableGUID, "SecureBoot", "\x00")),
			wantFindings: [4]string{"PCR 7: moved: Secure Boot is off, was on", "PCR 7: Secure Boot is off", noFinding, noFinding}},
		{name: "KEK changed", events: bootEventsWith(eventKEK, secureBootVariableEvent(globalVariableGUID, "KEK", "another key")),
			wantFindings: [4]string{"PCR 7: moved: KEK differs", noFinding, "PCR 7: KEK: digest", noFinding}},
		{name: "db changed", events: bootEventsWith(eventDB, secureBootVariableEvent(imageSecurityGUID, "db", "more keys")),
			wantFindings: [4]string{"PCR 7: moved: db differs", noFinding, "PCR 7: db: digest", noFinding}},
		{name: "dbx emptied", events: bootEventsWith(eventDBX, secureBootVariableEvent(imageSecurityGUID, "dbx", "")),
			wantFindings: [4]string{"PCR 7: moved: dbx differs", noFinding, "PCR 7: dbx: digest e3b0c44298fc… is not in any current baseline", noFinding}},
		{name: "dbx not measured", events: bootEventsWith(eventDBX, secureBootVariableEvent(imageSecurityGUID, "dbz", "")),
			wantFindings: [4]string{"PCR 7: moved: dbx differs", noFinding, "PCR 7: dbx was not measured", noFinding}},
		{name: "another shim", events: bootEventsWith(eventShim, imageLoadEvent(`\EFI\debian\shimx64.efi`, "shim 15.4")),
			wantFindings: [4]string{"PCR 4: /EFI/debian/shimx64.efi: digest ", noFinding, noFinding, "PCR 4: /EFI/debian/shimx64.efi: digest "}},
		{name: "one more", events: append(defaultBootEvents(), imageLoadEvent(`\EFI\evil.efi`, "evil")),
			wantFindings: [4]string{"PCR 4: /EFI/evil.efi: digest ", noFinding, noFinding, "PCR 4: /EFI/evil.efi: digest "}},
		{name: "another command line", events: bootEventsWith(eventCommand, attacker.Event{PCR: 8, Type: attacker.EventIPL, Data: []byte("init=/bin/sh")}),
			wantFindings: [4]string{"PCR 8: moved", noFinding, noFinding, noFinding}},
		{name: "no event log", events: defaultBootEvents(), noLog: true, wantRule: eventLogRule,
			wantFindings: [4]string{noFinding, "no event log", "no event log", "no event log"}},
	} {
		for i, check := range []bootpolicy.Check{bootpolicy.PCRValues, bootpolicy.SecureBoot, bootpolicy.SecureBootKeys, bootpolicy.BootComponents} {
			if tc.wantRule == "" {
				tc.wantRule = attest.RuleBootPolicy
			}
			for _, mode := range []bootpolicy.Mode{bootpolicy.Off, bootpolicy.Monitor, bootpolicy.Enforce} {
				t.Run(tc.name+"/"+string(check)+"/"+string(mode), func(t *testing.T) {
					f := newBootFixture(t, monitorAllChecks)
					f.captureBaseline("")
					f.reboot(tc.events...)
					if tc.noLog {
						f.spireTPM.Events = nil
					}
					f.wantCheckResult(check, mode, tc.wantFindings[i], tc.wantRule)
				})
			}
		}
	}
}

// wantCheckResult enables only the given check, logs in as host spire, and verifies the outcome and
// the verdict. An empty wantFinding means that the check must pass.
func (f *bootFixture) wantCheckResult(check bootpolicy.Check, mode bootpolicy.Mode, wantFinding string, rule attest.Rule) {
	f.t.Helper()
	roleSettings := map[string]any{"baselines": "fleet"}
	for name, field := range bootCheckFields {
		roleSettings[field] = "off"
		if name == check {
			roleSettings[field] = string(mode)
		}
	}
	if mode == bootpolicy.Off {
		roleSettings["baselines"] = ""
	}
	f.setRole("boot", roleSettings)
	before, wantCount := f.snapshot(), f.wouldRefuseCount(check)
	switch {
	case mode == bootpolicy.Off:
		f.mustLogin(bootNotChecked, false)
		if verdict := verdictPrefix + "spire/boot"; f.snapshot()[verdict] != before[verdict] {
			f.t.Error("a verdict was stored although all checks are off")
		}
		return
	case wantFinding == "":
		// Only the pcr_values check needs no event log, because the quote's digest is enough to
		// match a baseline.
		logRequested := check != bootpolicy.PCRValues
		wantStatus := bootMonitored
		if mode == bootpolicy.Enforce {
			wantStatus = bootAccepted
		}
		f.mustLogin(wantStatus, logRequested)
	case mode == bootpolicy.Monitor:
		f.mustLogin(bootMonitored, true)
		wantCount++
	default:
		f.wantLoginRejected(rule)
	}
	v := f.readVerdict("spire", "boot")
	if got := f.wouldRefuseCount(check); got != wantCount {
		f.t.Errorf("would_refuse counts %d, want %d", got, wantCount)
	}
	if v.Accepted != (wantFinding == "" || mode == bootpolicy.Monitor) || !v.hasCheckFinding(check, wantFinding) && wantFinding != "" {
		f.t.Errorf("verdict %+v does not say %q", v, wantFinding)
	}
	if wantFinding == "" && len(v.Findings)+len(v.WouldRefuse) > 0 {
		f.t.Errorf("verdict %+v has findings for the baseline boot", v)
	}
}

// enforceAllExcept returns role settings that enforce all boot checks except the named ones.
func enforceAllExcept(off ...string) map[string]any {
	roleSettings := map[string]any{
		"pcr_values": "enforce", "secure_boot": "enforce", "secure_boot_keys": "enforce", "boot_components": "enforce",
	}
	for _, name := range off {
		roleSettings[name] = "off"
	}
	return roleSettings
}

// In each case the host misreports its boot. If the tampered log still replays to the PCR values,
// the boot checks must catch it. Cases without a boot function use the default boot events.
func TestTamperedEventLogIsRejected(t *testing.T) {
	sha1OnlyLog, err := os.ReadFile("../attest/eventlog/testdata/logs/debian-10.bin")
	must.OK(t, err)
	// editLog changes the event log after the real events have been measured.
	editLog := func(mutate func([]attacker.Event) []attacker.Event) func(*bootFixture) {
		return func(f *bootFixture) { f.spireTPM.Events = mutate(f.spireTPM.Events) }
	}
	relabelEvent := func(i int, kind uint32, data string) func(*bootFixture) {
		return editLog(func(e []attacker.Event) []attacker.Event {
			e[i].Digests = digestsOf(e[i])
			e[i].Type = kind
			e[i].Data = []byte(data)
			return e
		})
	}
	evilImage := imageLoadEvent(`\EFI\debian\grubx64.efi`, "evil")
	bootWith := func(events ...attacker.Event) func(*bootFixture) { return func(f *bootFixture) { f.reboot(events...) } }
	for _, tc := range []struct {
		name          string
		boot          func(*bootFixture)
		mutate        func(*attacker.Login)
		disabledCheck string // a check to turn off, because it would fail for another reason
		wantRule      attest.Rule
		wantFinding   string // empty if no verdict is expected
	}{
		{name: "truncated", mutate: func(l *attacker.Login) { l.Log = func(b []byte) []byte { return b[:len(b)-1] } }, wantRule: attest.RuleEventLog},
		{name: "cut at an event", boot: editLog(func(e []attacker.Event) []attacker.Event { return e[:eventGRUB] }), wantRule: attest.RuleEventLog},
		{name: "no events", mutate: func(l *attacker.Login) {
			l.Log = func(b []byte) []byte { return b[:bytes.Index(b, []byte("1\x00.\x00"))-110] }
		}, wantRule: attest.RuleEventLog},
		{name: "shim left out", boot: editLog(func(e []attacker.Event) []attacker.Event { return append(e[:eventShim:eventShim], e[eventGRUB:]...) }), wantRule: attest.RuleEventLog},
		{name: "shim labeled as EV_NO_ACTION", boot: editLog(func(e []attacker.Event) []attacker.Event {
			e[eventShim].Type = attacker.EventNoAction
			return e
		}), wantRule: attest.RuleEventLog},
		{name: "SHA-1 only", mutate: func(l *attacker.Login) { l.Log = func([]byte) []byte { return sha1OnlyLog } }, wantRule: attest.RuleEventLog},
		{name: "right in SHA-1 only", boot: editLog(func(e []attacker.Event) []attacker.Event {
			e[eventGRUB].Digests = digestsOf(e[eventGRUB])
			e[eventGRUB].Digests[tpm2.TPMAlgSHA256] = make([]byte, 32)
			return e
		}), wantRule: attest.RuleEventLog},
		{name: "not the quoted one", mutate: func(l *attacker.Login) {
			l.Message = func(m *attest.LoginRequest) {
				if m.EventLog != nil {
					m.EventLog = append(bytes.Clone(m.EventLog), 0)
				}
			}
		}, wantRule: attest.RuleEventLog},
		{name: "none quoted and one sent", mutate: func(l *attacker.Login) {
			l.Binding = func(b *attest.Binding) { b.EventLogHash = [32]byte{} }
			l.Message = func(m *attest.LoginRequest) { m.EventLogHash = make([]byte, 32) }
		}, wantRule: attest.RuleEventLog},
		{name: "values of another boot", mutate: func(l *attacker.Login) {
			l.Message = func(m *attest.LoginRequest) {
				if m.PCRs != nil {
					m.PCRs[4] = make([]byte, 32)
				}
			}
		}, wantRule: attest.RulePCRDigest},
		{name: "log withheld", mutate: func(l *attacker.Login) { l.Message = func(m *attest.LoginRequest) { m.EventLog = nil } }, wantRule: attest.RuleEventLogNeeded},
		{name: "values withheld", mutate: func(l *attacker.Login) { l.Measured = false }, wantRule: attest.RuleEventLogNeeded},
		{name: "PCR 2 with a value and no events", boot: func(f *bootFixture) {
			must.OK(f.t, f.spireTPM.Extend(tpm2.TPMAlgSHA256, 2, make([]byte, 32)))
		}, wantRule: attest.RuleEventLog},
		{name: "PCR 3 without events", boot: editLog(func(e []attacker.Event) []attacker.Event {
			return append(e[:9:9], e[10:]...) // drop the separator of PCR 3
		}), wantRule: attest.RuleEventLog},

		{name: "evil image labeled as a separator", boot: bootWith(append(defaultBootEvents(), relabel(evilImage, attacker.EventSeparator, "\x00\x00\x00\x00"))...),
			wantRule: attest.RuleBootPolicy, wantFinding: "PCR 4: event 18: digest "},
		{name: "evil image labeled as an action", boot: bootWith(append(defaultBootEvents(), relabel(evilImage, 0x80000007, "Calling EFI Application from Boot Option"))...),
			wantRule: attest.RuleBootPolicy, wantFinding: "PCR 4: Calling EFI Application from Boot Option: digest "},
		{name: "evil image labeled as shim", boot: bootWith(bootEventsWith(eventShim, imageLoadEvent(`\EFI\debian\shimx64.efi`, "evil"))...),
			wantRule: attest.RuleBootPolicy, wantFinding: "PCR 4: /EFI/debian/shimx64.efi: digest "},
		{name: "Secure Boot off, said to be on", boot: func(f *bootFixture) {
			disabledCheck := secureBootVariableEvent(globalVariableGUID, "SecureBoot", "\x00")
			f.reboot(bootEventsWith(eventSecureBoot, relabel(disabledCheck, disabledCheck.Type, string(secureBootVariableEvent(globalVariableGUID, "SecureBoot", "\x01").Data)))...)
		}, disabledCheck: "pcr_values", wantRule: attest.RuleEventLog, wantFinding: "PCR 7: Secure Boot state is unknown: event 2: digest does not match its data"},
		{name: "dbx measured, other data shown", boot: relabelEvent(eventDBX, attacker.EventVariableConfig, "nothing"),
			disabledCheck: "pcr_values", wantRule: attest.RuleEventLog, wantFinding: "Secure Boot state is unknown: event 6"},
		{name: "Secure Boot measured again after the separator", boot: func(f *bootFixture) {
			disabledCheck := bootEventsWith(eventSecureBoot, secureBootVariableEvent(globalVariableGUID, "SecureBoot", "\x00"))
			f.reboot(append(disabledCheck, secureBootVariableEvent(globalVariableGUID, "SecureBoot", "\x01"))...)
		}, disabledCheck: "pcr_values", wantRule: attest.RuleBootPolicy, wantFinding: "PCR 7: Secure Boot is off"},
		{name: "nothing booted", boot: bootWith(append(defaultBootEvents()[:eventShim:eventShim], defaultBootEvents()[eventCommand])...),
			disabledCheck: "pcr_values", wantRule: attest.RuleEventLog, wantFinding: "PCR 4: no boot loader or kernel was measured"},
		{name: "PCR 8 with a value and no events", boot: func(f *bootFixture) {
			must.OK(f.t, f.spireTPM.Extend(tpm2.TPMAlgSHA256, 8, make([]byte, 32)))
		}, wantRule: attest.RuleBootPolicy, wantFinding: "PCR 8: moved"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := newBootFixture(t, monitorAllChecks)
			f.captureBaseline("")
			f.setRole("boot", enforceAllExcept(tc.disabledCheck))
			before := f.snapshot()
			if tc.boot != nil {
				tc.boot(f)
			}
			var mutations []func(*attacker.Login)
			if tc.mutate != nil {
				mutations = append(mutations, tc.mutate)
			}
			f.wantLoginRejected(tc.wantRule, mutations...)
			if tc.wantFinding == "" {
				if !maps.Equal(before, f.snapshot()) {
					t.Error("an invalid log caused a write")
				}
				return
			}
			if v := f.readVerdict("spire", "boot"); v.Accepted || !hasFinding(v, tc.wantFinding) {
				t.Errorf("verdict %+v does not say %q", v, tc.wantFinding)
			}
		})
	}
}

// If no check is enforced, an invalid event log does not cause a refusal, and the verdict explains
// what is wrong with the log.
func TestMonitorModeReportsInvalidEventLog(t *testing.T) {
	sha1Only, err := os.ReadFile("../attest/eventlog/testdata/logs/debian-10.bin")
	must.OK(t, err)
	replaceLog := func(log []byte) func(*attacker.Login) {
		return func(l *attacker.Login) { l.Log = func([]byte) []byte { return log } }
	}
	for wantFinding, mutate := range map[string]func(*attacker.Login){
		"event log: only has SHA-1 digests": replaceLog(sha1Only),
		"event log: truncated":              func(l *attacker.Login) { l.Log = func(b []byte) []byte { return b[:len(b)-1] } },
		"event log: PCR 0: 2 events do not replay to its value": func(l *attacker.Login) {
			l.Log = func(b []byte) []byte {
				return bytes.Replace(b, digestInBank(tpm2.TPMAlgSHA256, defaultBootEvents()[0].Data), make([]byte, 32), 1)
			}
		},
	} {
		f := newBootFixture(t, monitorAllChecks)
		_, _, err := f.tryLogin(f.spireTPM, "boot", mutate)
		must.OK(t, err)
		if v := f.readVerdict("spire", "boot"); !v.Accepted || !hasFinding(v, wantFinding) || hasFinding(v, "no event log") {
			t.Errorf("verdict %+v does not say %q", v, wantFinding)
		}
	}
}

func hasFinding(v *verdictResponse, text string) bool {
	for _, f := range v.Findings {
		if strings.Contains(f.Text, text) {
			return true
		}
	}
	return false
}

// digestsOf returns the digests that are measured for an event, so that they can be preserved when
// its type or data is changed.
func digestsOf(e attacker.Event) map[tpm2.TPMAlgID][]byte {
	digests := map[tpm2.TPMAlgID][]byte{}
	for _, bank := range []tpm2.TPMAlgID{tpm2.TPMAlgSHA1, tpm2.TPMAlgSHA256, tpm2.TPMAlgSHA384} {
		digests[bank] = e.Digests[bank]
		if digests[bank] == nil {
			digests[bank] = digestInBank(bank, e.Data)
		}
	}
	return digests
}

// relabel returns e with a different type and data, but with its original digests.
func relabel(e attacker.Event, kind uint32, data string) attacker.Event {
	e.Digests = digestsOf(e)
	e.Type = kind
	e.Data = []byte(data)
	return e
}
