// SPDX-License-Identifier: Apache-2.0

package signedboot

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/eventlog"
	"funlab.casa/omen/internal/testutil/bootlogs"
	"funlab.casa/omen/internal/testutil/must"
)

var selection = Widen(attest.Selection{Bank: "sha256", PCRs: []int{0, 1, 2, 3, 4, 5, 6, 7}})

// replay returns the PCR values of a machine that has measured exactly what log says.
func replay(t testing.TB, log []byte) (values [][]byte) {
	t.Helper()
	parsed := must.Get(eventlog.Parse(log, selection.Bank))(t)
	for _, pcr := range selection.PCRs {
		value, _ := parsed.Replay(pcr)
		values = append(values, value)
	}
	return values
}

func observe(t testing.TB, log []byte) *Facts {
	t.Helper()
	return Observe(selection, replay(t, log), log)
}

func policyFor(t testing.TB, f *Facts) *Policy {
	t.Helper()
	p := new(Policy)
	must.OK(t, p.Accept(f))
	return p
}

func measurement(pcr int, label, hashed string) eventlog.Event {
	digest := sha256.Sum256([]byte(hashed))
	return eventlog.Event{PCR: pcr, Type: 0x0d, Digest: digest[:], Data: []byte(label + hashed)}
}

func wide(text string) string { return strings.Join(strings.Split(text, ""), "\x00") + "\x00\x00\x00" }

// wantViolation expects no violation if want is empty.
func wantViolation(t *testing.T, p *Policy, f *Facts, want string) {
	t.Helper()
	got := p.Evaluate(f)
	found := slices.ContainsFunc(got, func(v Violation) bool { return strings.Contains(v.Text, want) })
	if found != (want != "") {
		t.Errorf("got %v, want %q", got, want)
	}
}

func TestEditedLogsStayRefused(t *testing.T) {
	policy := policyFor(t, observe(t, bootlogs.Read(t, bootlogs.First)))
	hideOptions := strings.NewReplacer(" rw init=/bin/bash", "", " nosmt", "")
	edits := map[string]func(*eventlog.Event){
		"type":      func(e *eventlog.Event) { e.Type = 4 },
		"dropped":   func(e *eventlog.Event) { e.Type = 3 },
		"empty":     func(e *eventlog.Event) { e.Data = nil },
		"cut":       func(e *eventlog.Event) { e.Data = e.Data[:len(e.Data)/2] },
		"label":     func(e *eventlog.Event) { e.Data = grubLabel.ReplaceAll(e.Data, []byte("module_cmdline: ")) },
		"text":      func(e *eventlog.Event) { e.Data = []byte(hideOptions.Replace(string(e.Data))) },
		"other PCR": func(e *eventlog.Event) { e.PCR = 9 },
	}
	genuine := bootlogs.Events(t, bootlogs.First)
	isChanged := func(e eventlog.Event) bool {
		return (e.PCR == signerPCR || e.PCR == grubPCR) && !slices.ContainsFunc(genuine, func(other eventlog.Event) bool { return bytes.Equal(e.Digest, other.Digest) })
	}
	for name, reason := range bootlogs.Unwanted() {
		log := bootlogs.Encode(t, bootlogs.Events(t, name))
		wantViolation(t, policy, observe(t, log), reason)
		for what, edit := range edits {
			events := bootlogs.Events(t, name)
			for i := range events {
				if !isChanged(events[i]) {
					continue
				}
				edit(&events[i]) // the edits add up, until all evidence of the change is gone
				if policy.Evaluate(Observe(selection, replay(t, log), bootlogs.Encode(t, events))) == nil {
					t.Errorf("%s: accepted after the edit %q of event %d", name, what, i)
				}
			}
		}
		if policy.Evaluate(observe(t, bootlogs.Encode(t, append(bootlogs.Events(t, name), genuine...)))) == nil {
			t.Errorf("%s: accepted after root has appended a good boot", name)
		}
	}
}

func TestAdditionalMeasurements(t *testing.T) {
	first := observe(t, bootlogs.Read(t, bootlogs.First))
	line := first.CommandLines[0]
	grub := func(command string) eventlog.Event { return measurement(8, "grub_cmd: ", command) }
	for name, tc := range map[string]struct {
		event eventlog.Event
		want  string
	}{
		"other kernel":        {grub("linuxefi (hd0,gpt2)/vmlinuz-7 " + line), ""},
		"menu entry":          {grub("menuentry Rescue { linux /vmlinuz single }"), ""},
		"systemd-boot":        {measurement(12, "", wide(line)), ""},
		"first initrd":        {measurement(12, "", wide(`initrd=\a initrd=\b `+line)), initrdStep},
		"Thunderbolt":         {measurement(7, "", "DMA Protection Disabled"), ""},
		"text in PCR 7":       {measurement(7, "", "Any setting\x00"), ""},
		"systemd-boot edited": {measurement(12, "", wide(line+" single")), `added "single"`},
		"option in file name": {grub("linux /vmlinuz\tsingle " + line), "new boot loader step"},
		"quoted options":      {measurement(8, "kernel_cmdline: ", `/vmlinuz "`+line+`"`), "kernel command line"},
		"rmmod":               {grub("rmmod tpm"), "new boot loader step"},
		"negated rmmod":       {grub("! rmmod tpm"), "new boot loader step"},
		"chainloader":         {grub("chainloader /other.efi"), "new boot loader step"},
		"credential":          {measurement(12, "Credentials initrd", "secret"), "in PCR 12"},
		"unknown in PCR 7":    {measurement(7, "", "UEFI Debug Mode"), `new signer "unknown event"`},
		"hidden in PCR 7":     {measurement(7, "other", "data"), "does not match its digest"},
		"hidden in PCR 8":     {measurement(8, "other", "data"), "does not match its digest"},
		"UTF-16 in PCR 8":     {measurement(8, "", wide(line+" single")), `added "single"`},
		"ASCII in PCR 12":     {measurement(12, "", "single "), "not from GRUB or systemd-boot"},
		"separator":           {measurement(12, "", "\xff\xff\xff\xff"), ""},
		"binary":              {measurement(12, "", "\x01\x00\x00\x00\x02\x00"), "not from GRUB or systemd-boot"},
		"too long":            {grub("linux /vmlinuz " + strings.Repeat("x", maxTextLength+1)), "longer than"},
		"not UTF-8":           {grub("linux /vmlinuz \xff"), "not valid UTF-8"},
	} {
		t.Run(name, func(t *testing.T) {
			log := bootlogs.Encode(t, append(bootlogs.Events(t, bootlogs.First), tc.event))
			wantViolation(t, policyFor(t, first), observe(t, log), tc.want)
		})
	}
}

func TestOSSeparatorIsAllowedOnlyWhereSystemdMeasuresIt(t *testing.T) {
	log := bootlogs.Read(t, bootlogs.First)
	for pcr, want := range map[int]string{7: "", 12: "", 8: "do not replay"} {
		values := replay(t, log)
		i := slices.Index(selection.PCRs, pcr)
		values[i] = selection.WithOSSeparator(values[i])
		wantViolation(t, policyFor(t, observe(t, log)), Observe(selection, values, log), want)
	}
}

func TestLogsOfRealMachines(t *testing.T) {
	want := map[string][2]int{ // signers and command lines of the logs with Secure Boot
		"rhel8-uefi.bin": {2, 1}, "sb_cert.bin": {2, 0},
		"cos-85-amd-sev.bin": {1, 2}, "cos-93-amd-sev.bin": {1, 2}, "cos-101-amd-sev.bin": {1, 2},
	}
	got := map[string][2]int{}
	for _, path := range must.Get(filepath.Glob("../../attest/eventlog/testdata/logs/*.bin"))(t) {
		log := must.Get(os.ReadFile(path))(t)
		if _, err := eventlog.Parse(log, selection.Bank); err != nil {
			wantViolation(t, new(Policy), Observe(selection, nil, log), "event log: ")
			continue
		}
		if f := observe(t, log); f.Problem != "Secure Boot is off" {
			got[filepath.Base(path)] = [2]int{len(f.Signers), len(f.CommandLines)}
			wantViolation(t, policyFor(t, f), f, "")
		}
	}
	if !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// FuzzMeasurement appends a correctly hashed event to a boot, as root can.
func FuzzMeasurement(f *testing.F) {
	first := observe(f, bootlogs.Read(f, bootlogs.First))
	for _, e := range bootlogs.Events(f, "shim-validation-off") {
		if e.PCR == signerPCR {
			f.Add(uint8(0), string(e.Data))
		}
	}
	f.Add(uint8(1), "linux /vmlinuz a=\"b c\" \x1b[2J \u009b")
	f.Add(uint8(2), wide(`initrd=\initrd quiet`))
	f.Fuzz(func(t *testing.T, pcr uint8, data string) {
		e := measurement([]int{signerPCR, grubPCR, systemdPCR}[pcr%3], "", data)
		facts := observe(t, bootlogs.Encode(t, append(bootlogs.Events(t, "rescue-shell"), e)))
		policy := policyFor(t, first)
		if policy.Evaluate(facts) == nil {
			t.Fatal("the event has hidden the rescue shell")
		}
		output := append(facts.Describe(), policy.SettingsToAccept(facts)...)
		output = append(output, fmt.Sprint(facts.Escaped()))
		for _, v := range policy.Evaluate(facts) {
			output = append(output, v.Text)
		}
		if strings.ContainsFunc(strings.Join(output, ""), func(r rune) bool { return r < ' ' || r > '~' }) {
			t.Errorf("unescaped output: %q", output)
		}
		stored := new(Facts)
		must.OK(t, json.Unmarshal(must.Get(json.Marshal(facts))(t), stored))
		if policy.Accept(stored) == nil {
			wantViolation(t, policy, facts, "")
		}
	})
}

// bootPlus returns the log of the first boot with additional events.
func bootPlus(t testing.TB, events ...eventlog.Event) []byte {
	t.Helper()
	return bootlogs.Encode(t, append(bootlogs.Events(t, bootlogs.First), events...))
}

func TestLogMustReplayToQuotedPCRs(t *testing.T) {
	for _, tc := range []struct {
		pcr              int
		logged, measured string
	}{
		{signerPCR, "DMA Protection Disabled", "UEFI Debug Mode"},
		{grubPCR, "linux /vmlinuz ro", "linux /vmlinuz ro init=/bin/bash"},
		{systemdPCR, wide("ro"), wide("ro init=/bin/bash")},
	} {
		accepted := bootPlus(t, measurement(tc.pcr, "", tc.logged))
		policy := policyFor(t, observe(t, accepted))
		wantViolation(t, policy, observe(t, accepted), "")

		quoted := replay(t, bootPlus(t, measurement(tc.pcr, "", tc.measured)))
		want := fmt.Sprint("event log: PCR ", tc.pcr)
		wantViolation(t, policy, Observe(selection, quoted, accepted), want)
		wantViolation(t, policy, Observe(selection, quoted, bootPlus(t)), want)
	}
}

func TestEveryPCRWithFactsMustBeQuoted(t *testing.T) {
	log := bootPlus(t)
	for pcr, want := range map[int]string{signerPCR: "Secure Boot state is unknown", grubPCR: "PCR 8 is not quoted", systemdPCR: "PCR 12 is not quoted"} {
		i := slices.Index(selection.PCRs, pcr)
		narrow := attest.Selection{Bank: selection.Bank, PCRs: slices.Delete(slices.Clone(selection.PCRs), i, i+1)}
		values := slices.Delete(replay(t, log), i, i+1)
		wantViolation(t, new(Policy), Observe(narrow, values, log), want)
	}
}

func TestBootWithoutAuthorityIsUnreadable(t *testing.T) {
	const variableAuthority = 0x800000e0
	events := slices.DeleteFunc(bootlogs.Events(t, bootlogs.First), func(e eventlog.Event) bool { return e.Type == variableAuthority })
	events = append(events, measurement(signerPCR, "", "UEFI Debug Mode"))
	wantViolation(t, new(Policy), observe(t, bootlogs.Encode(t, events)), "PCR 7 names no signer")
}

func TestNumberOfFactsIsLimited(t *testing.T) {
	for pcr, limit := range map[int]int{signerPCR: maxSigners, grubPCR: maxTexts} {
		var events []eventlog.Event
		for i := range limit {
			events = append(events, measurement(pcr, "", fmt.Sprint("rmmod \x01", i)))
		}
		wantViolation(t, new(Policy), observe(t, bootPlus(t, events...)), fmt.Sprint("more than ", limit))
	}
}

func TestEventThatExtendsNoPCRIsNotAFact(t *testing.T) {
	const noAction = 3
	e := measurement(grubPCR, "", "linux /vmlinuz single")
	e.Type = noAction
	policy := policyFor(t, observe(t, bootPlus(t)))
	wantViolation(t, policy, observe(t, bootPlus(t, e)), "")
}

func TestIDCoversEveryFact(t *testing.T) {
	seen := map[string]bool{}
	for _, f := range []Facts{{}, {Problem: "a"}, {Signers: Signers{"a": ""}}, {CommandLines: []string{"a"}}, {OtherSteps: []string{"a"}}} {
		if seen[f.ID()] {
			t.Errorf("%+v has the ID of another boot", f)
		}
		seen[f.ID()] = true
	}
}

// FuzzObserve changes the whole log of a boot into a rescue shell, but not its PCR values.
func FuzzObserve(f *testing.F) {
	policy := policyFor(f, observe(f, bootPlus(f)))
	rescue := bootlogs.Read(f, "rescue-shell")
	quoted := replay(f, rescue)
	f.Add(rescue)
	f.Add(rescue[:len(rescue)/2])
	f.Add(bootPlus(f))
	f.Fuzz(func(t *testing.T, log []byte) {
		if policy.Evaluate(Observe(selection, quoted, log)) == nil {
			t.Error("the log has hidden the rescue shell")
		}
		parsed, err := eventlog.Parse(log, selection.Bank)
		if err == nil && LoadsKernelAfter(parsed, len(log)) {
			t.Error("the kernel is loaded after the end of the log")
		}
	})
}

func TestUnwantedBootsAreReadable(t *testing.T) {
	for name := range bootlogs.Unwanted() {
		if f := observe(t, bootlogs.Read(t, name)); f.Unreadable {
			t.Errorf("%s: %s", name, f.Problem)
		}
	}
}
