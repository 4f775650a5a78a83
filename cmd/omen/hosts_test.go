// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/snapshot"
)

func TestPrintHosts(t *testing.T) {
	now := time.Now()
	at := func(d time.Duration) time.Time { return now.Add(d) }
	nginxCert := func(expiresIn time.Duration, estimated bool) *snapshot.Certificate {
		return &snapshot.Certificate{Name: "nginx", NotAfter: at(expiresIn), Estimated: estimated}
	}
	for want, h := range map[string]*snapshot.Host{
		"web3 active unknown unknown not checked -":                                                 {Host: openbao.Host{State: "active", AKName: "00"}},
		"web3 active never unknown not checked -":                                                   {Host: openbao.Host{State: "active"}},
		"web3 active 12m ago unknown as expected nginx expires in 21h, issued":                      {Host: openbao.Host{State: "active", LastSeen: at(-12*time.Minute - time.Second), Boot: "accepted"}, Certificates: []*snapshot.Certificate{nginxCert(21*time.Hour+time.Minute, false)}},
		"web3 active 3d ago unknown as expected nginx expires in 5s at the latest, issued; 1 more":  {Host: openbao.Host{State: "active", LastSeen: at(-80 * time.Hour), Boot: "monitored"}, Certificates: []*snapshot.Certificate{nginxCert(2*time.Hour, false), nginxCert(5*time.Second+time.Millisecond, true)}},
		"web3 active 3d ago unknown not measured -":                                                 {Host: openbao.Host{State: "active", LastSeen: at(-80 * time.Hour), Boot: "not-checked", WouldRefuse: []string{"secure-boot"}}},
		"web3 active 3d ago unknown not checked client has no valid certificate; 1 more":            {Host: openbao.Host{State: "active", LastSeen: at(-80 * time.Hour)}, Certificates: []*snapshot.Certificate{nginxCert(time.Hour, false), {Name: "client"}}},
		"web3 active 3d ago unknown not checked client expiry unknown, issued":                      {Host: openbao.Host{State: "active", LastSeen: at(-80 * time.Hour)}, Certificates: []*snapshot.Certificate{{Name: "client", Estimated: true}}},
		"web3 disabled 2h ago, refused 1h ago: clone unknown allowed (Secure Boot state unknown) -": {Host: openbao.Host{State: "disabled", LastSeen: at(-2 * time.Hour), Boot: "monitored", WouldRefuse: []string{"secure-boot"}, LastRefusal: &openbao.Refusal{At: at(-time.Hour), Rule: "clone"}}},
	} {
		h.Name = "web3"
		var out strings.Builder
		printHosts(&out, []*snapshot.Host{h}, now)
		_, line, _ := strings.Cut(strings.TrimSpace(out.String()), "\n")
		if got := strings.Join(strings.Split(line, "\t"), " "); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}

func TestDurationFlag(t *testing.T) {
	for text, want := range map[string]time.Duration{"7d": 7 * day, "12h": 12 * time.Hour, "1h30m": 90 * time.Minute, "": 0, "7": 0, "-1h": 0, "0s": 0, "99999d": 0, "d": 0} {
		var s durationFlag
		if err := s.UnmarshalText([]byte(text)); time.Duration(s) != want || (err == nil) != (want != 0) {
			t.Errorf("%q: %s, %v", text, time.Duration(s), err)
		}
	}
}

func TestBootMessagesDescribePCRs(t *testing.T) {
	pcr4, pcr8 := 4, 8
	b := &openbao.BootVerdict{
		Changes: []bootpolicy.Move{
			{PCR: 0, Text: "PCR 0: moved"},
			{PCR: 7, Text: "PCR 7: moved: Secure Boot is off, was on"},
			{PCR: 4, Component: "/EFI/a.efi", Text: "PCR 4: /EFI/a.efi: digest 00…, was /EFI/b.efi 11…"},
			{PCR: 23, Text: "PCR 23: moved"},
		},
		Findings: []bootpolicy.Finding{{PCR: &pcr4, Text: "no event log"}, {Text: "no current baseline lists components"}, {PCR: &pcr8, Text: "PCR 8: moved"}},
	}
	want := []string{
		"the firmware changed (PCR 0)", "Secure Boot or its keys (PCR 7): Secure Boot is off, was on",
		"the boot loader or the kernel (PCR 4): /EFI/a.efi: digest 00…, was /EFI/b.efi 11…", "PCR 23: moved",
		"no event log", "no current baseline lists components", "GRUB's commands or the kernel command line changed (PCR 8)",
	}
	for i, got := range append(describeBootChanges(b), describeBootFindings(b)...) {
		if got != want[i] {
			t.Errorf("got %q, want %q", got, want[i])
		}
	}
}
