// SPDX-License-Identifier: Apache-2.0

package main

import (
	"encoding/json"
	"flag"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/termtest"
	"funlab.casa/omen/internal/util/termcolor"
)

var update = flag.Bool("update", false, "update the golden files")

var noon = time.Date(2026, 8, 22, 12, 0, 0, 0, time.UTC)

// testSerial has the same length as a serial number from OpenBao.
const testSerial = "3a:5f:10:b2:77:de:04:91:cc:68:2b:e0:99:14:af:53:7d:c1:08:ee"

func newTestCertificate(name, service string, until time.Time) agent.Certificate {
	return agent.Certificate{
		Name: name, CommonName: name + ".keylime.funlab.casa", Serial: testSerial, NotBefore: until.Add(-24 * time.Hour), NotAfter: until,
		Key: agent.KeyStatus{Mode: "sealed", Configured: "sealed", Policy: &agent.KeyPolicy{Bank: "sha256", PCRs: []int{7}}}, Profile: "keylime-" + name, Service: service,
		RenewAt: until.Add(-8 * time.Hour),
	}
}

// sampleStatuses returns the statuses of a healthy host, a host with many problems, a host with
// nothing installed, and a host with a slow reload. The keys name the golden files.
func sampleStatuses() map[string]*agent.Status {
	healthy := &agent.Status{Host: "spire", LastSuccess: noon.Add(-2 * time.Hour), LastAttempt: noon.Add(-2 * time.Hour),
		Clock: &agent.Clock{Offset: time.Second, At: noon}, NextRenewal: noon.Add(14 * time.Hour)}
	root := trust.Authority{Name: "Book of Omens Root CA", NotBefore: noon.AddDate(-1, 0, 0), NotAfter: noon.AddDate(9, 0, 0)}
	issuingCA := trust.Authority{Name: "Book of Omens Intermediate CA", NotBefore: noon.AddDate(-1, 0, 0), NotAfter: noon.AddDate(4, 0, 0)}
	healthy.Authorities = map[string][]trust.Authority{"verifier": {issuingCA, root}, "tenant": {issuingCA, root}}
	healthy.Generation = 12
	healthy.Certificates = []agent.Certificate{
		newTestCertificate("verifier", "keylime_verifier.service", noon.Add(22*time.Hour)), newTestCertificate("tenant", "/usr/bin/keylime_tenant", noon.Add(22*time.Hour)),
	}

	unhealthy := &agent.Status{Host: "spire", LastSuccess: noon.Add(-22 * time.Hour), LastAttempt: noon.Add(-10 * time.Minute),
		Clock: &agent.Clock{Offset: -3 * time.Minute, At: noon.Add(-10 * time.Minute)},
		Failure: &agent.Failure{Step: agent.StepLogin, Rule: "boot-policy", Message: "login: https://spire.funlab.casa:8200: refused: boot-policy (HTTP 403)\x1b[2J",
			Hint: "this machine booted into a state that OpenBao does not accept; an operator sees what moved with bao read auth/tpm/verdict/<host>"},
		CooldownUntil: noon.Add(40 * time.Minute), Interrupted: true, Level: alarm.Critical,
		Warnings: []string{"whoever holds a client certificate of the CA that Keylime's servers have theirs from is an administrator of Keylime"},
		Alarms: []agent.Alarm{{Kind: agent.AlarmExpiry, Level: alarm.Critical, Certificate: "verifier", Reason: "2h00m of 24h00m left"},
			{Kind: agent.AlarmRenewal, Level: alarm.Warning, Reason: "OpenBao refused this host: boot-policy"}},
		NoTPMKeys: []agent.TPMKeyLimitation{{Service: "/usr/bin/keylime_verifier", Reason: "Keylime's Python programs need tpm2-openssl 1.3 or newer"}},
	}
	unhealthy.Generation = 11
	unhealthy.Certificates = []agent.Certificate{newTestCertificate("verifier", "keylime_verifier.service", noon.Add(2*time.Hour))}
	unhealthy.Certificates[0].Key.NotUnsealed = true
	unhealthy.Certificates = append(unhealthy.Certificates, agent.Certificate{Name: "web", Service: "nginx.service"})

	freshHost := &agent.Status{Level: alarm.Warning, Alarms: []agent.Alarm{{Kind: agent.AlarmMissing, Level: alarm.Warning, Certificate: "tenant", Reason: "not installed"}}}
	freshHost.Generation = -1
	freshHost.Certificates = []agent.Certificate{{Name: "tenant", Service: "/usr/bin/keylime_tenant"}}

	reloading := &agent.Status{NextRenewal: noon.Add(time.Hour)}
	slowReload := install.Reloading{Command: "/usr/local/bin/restart-stack", Since: noon.Add(-12 * time.Minute)}
	reloading.Reloading = []agent.Reloading{{Certificate: "web", Reloading: slowReload}, {Certificate: "mail", Reloading: slowReload, Ended: true}}
	return map[string]*agent.Status{"well": healthy, "ill": unhealthy, "fresh": freshHost, "reloading": reloading}
}

func TestStatusOutputMatchesGolden(t *testing.T) {
	savedLocation := time.Local
	time.Local = time.UTC
	t.Cleanup(func() { time.Local = savedLocation })
	for name, status := range sampleStatuses() {
		show := func(w io.Writer) {
			must.OK(t, termcolor.PrintJSONOrTable(w, false, status, func(w io.Writer, s *agent.Status) { printStatus(columnWriter{w: w}, s, noon) }))
		}
		text := termtest.Capture(t, "dumb", "", show)
		checkGolden(t, name+".txt", []byte(text))
		for line := range strings.Lines(text) {
			if utf8.RuneCountInString(strings.TrimSuffix(line, "\n")) > 80 || strings.ContainsAny(line, "\x1b\t") {
				t.Errorf("%s: %q", name, line)
			}
		}
		colored := termtest.Capture(t, "xterm", "", show)
		if stripped := ansiEscapePattern.ReplaceAllString(colored, ""); colored == text || stripped != text {
			t.Errorf("%s in color:\n%s", name, colored)
		}
		encoded, err := json.MarshalIndent(status, "", "  ")
		must.OK(t, err)
		checkGolden(t, name+".json", append(encoded, '\n'))
	}
}

func TestStatusPutsRestrictionFirstWithOneHint(t *testing.T) {
	s := &agent.Status{Restriction: "given-up", Failure: &agent.Failure{Hint: agent.RestrictionHint, Restricted: true}}
	s.AddAlarm(agent.Alarm{Kind: agent.AlarmExpiry, Level: alarm.Critical, Reason: "consequence"})
	s.AddAlarm(agent.Alarm{Kind: agent.AlarmRestriction, Level: alarm.Warning, Reason: "cause"})
	expired := newTestCertificate("web", "web.service", noon.Add(-time.Hour))
	expired.Config = &config.Certificate{Profile: config.General}
	s.Certificates = []agent.Certificate{expired}
	var text strings.Builder
	printStatus(columnWriter{w: &text}, s, noon)
	_, rest, _ := strings.Cut(text.String(), "cause")
	if !strings.Contains(rest, "consequence") || strings.Count(rest, "hint") != 1 {
		t.Errorf("got:\n%s", &text)
	}
}

func checkGolden(t *testing.T, name string, got []byte) {
	t.Helper()
	path := filepath.Join("testdata", "status", name)
	if *update {
		must.OK(t, os.WriteFile(path, got, 0o644))
	}
	want, err := os.ReadFile(path)
	must.OK(t, err)
	if diff := cmp.Diff(string(want), string(got)); diff != "" {
		t.Errorf("%s: %s", name, diff)
	}
}
