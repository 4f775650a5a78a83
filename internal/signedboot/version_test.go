// SPDX-License-Identifier: Apache-2.0

package signedboot

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"

	"funlab.casa/omen/attest/eventlog"
	"funlab.casa/omen/internal/testutil/bootlogs"
	"funlab.casa/omen/internal/testutil/must"
)

func TestUKIBootsBeforeAndAfterPromotion(t *testing.T) {
	boot := func(name string, more ...eventlog.Event) *Facts {
		return observe(t, bootlogs.Encode(t, append(bootlogs.Events(t, name), more...)))
	}
	entry := func(line string) *Facts { return boot("uki-first", measurement(systemdPCR, "", wide(line))) }
	grub := func(command string) *Facts { return boot("uki-grub", measurement(grubPCR, "", command)) }
	const (
		noLine     = "no accepted boot has measured one"
		credential = `(unverified description: "Global credentials initrd")`
	)
	for name, tc := range map[string]struct {
		recorded      string
		boot          *Facts
		before, after string
	}{
		"update":                  {"uki-first", boot("uki-update"), "", ""},
		"edit without effect":     {"uki-first", boot("uki-edited"), "", ""},
		"signed inner kernel":     {"uki-first", boot("uki-inner-kernel"), "", ""}, // a documented limit
		"options in the entry":    {"uki-first", boot("uki-entry-options"), "init=/bin/sh", "init=/bin/sh"},
		"credential":              {"uki-first", boot("uki-credential"), credential, credential},
		"allowed add-on":          {"uki-first", boot("uki-addon"), noLine, ""},
		"other add-on":            {"uki-first", entry("audit=0"), "added", "added"},
		"initrd":                  {"uki-first", entry(`initrd=\more`), noLine, initrdStep},
		"initrd after an option":  {"uki-first", entry(`quiet initrd=\more`), "added", "added"},
		"initrd with an add-on":   {"uki-addon", entry(`initrd=\more audit=1`), "", initrdStep},
		"update under GRUB":       {"uki-grub", boot("uki-grub-update"), "os-2.efi", ""},
		"chainloader's options":   {"uki-grub", grub("chainloader /a.efi single"), "single", "single"},
		"option in the file name": {"uki-grub", grub("chainloader /a.efi\tsingle"), "single", "single"},
		"bare kernel under GRUB":  {"uki-grub", grub("linux /vmlinuz quiet"), noLine, noLine},
		"systemd-boot's update":   {"systemd-boot", entry(`initrd=\ucode initrd=\2 root=UUID=1234 ro`), "", ""},
		"all options removed":     {"systemd-boot", entry("quiet"), "removed", "removed"},
	} {
		t.Run(name, func(t *testing.T) {
			p := &Policy{Options: []string{"audit=1"}}
			must.OK(t, json.Unmarshal(bootlogs.OldRecords(t)[tc.recorded].Policy, p))
			wantViolation(t, p, tc.boot, tc.before)
			must.OK(t, p.Accept(boot(tc.recorded)))
			wantViolation(t, p, tc.boot, tc.after)
		})
	}
}

func TestOldRecordsAndFactsKeepTheirMeaning(t *testing.T) {
	for name, old := range bootlogs.OldRecords(t) {
		p := new(Policy)
		must.OK(t, json.Unmarshal(old.Policy, p))
		if got := must.Get(json.Marshal(p))(t); !bytes.Equal(got, old.Policy) {
			t.Errorf("%s: the policy became %s, which discards cached verdicts", name, got)
		}
		stored := new(Facts)
		must.OK(t, json.Unmarshal(old.Facts, stored))
		if stored.ID() != old.ID {
			t.Errorf("%s: the ID has changed", name)
		}
		must.OK(t, p.Accept(stored))
		wantViolation(t, p, observe(t, bootlogs.Read(t, name)), "")
	}
}

func TestDescriptionIsShortAndPrintable(t *testing.T) {
	for data, want := range map[string]string{
		"TAG!\x06\x00\x00\x00" + wide("ab"): "ab",
		"a\x1b\x9b\nb":                      "ab",
		strings.Repeat("x", 65):             strings.Repeat("x", 64),
	} {
		e := event{Data: []byte(data)}
		if got := e.description(); got != want {
			t.Errorf("%q: got %q", data, got)
		}
	}
}
