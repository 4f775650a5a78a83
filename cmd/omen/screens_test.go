// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/health"
	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/operator/rollout"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/observed"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/golden"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/termtest"
	"funlab.casa/omen/internal/util/termcolor"
)

func sampleHost(name, certificate string, state observed.State, now time.Time) *snapshot.Host {
	return &snapshot.Host{
		Name: name, State: "active", AKName: "00", LastSeen: now.Add(-7 * time.Second), Enrolled: now.Add(-48 * time.Hour), EnrolmentMethod: "allow-list",
		TPMIDs: []attest.TPMID{attest.TPMID("sha256-" + strings.Repeat("ab", 32))}, Roles: []string{"omen"},
		Certificates: []*snapshot.Certificate{{
			Name: certificate, Names: []string{name + ".example.test"}, Usages: []string{"server"}, Serial: strings.Repeat("4f:", 19) + "4f",
			NotAfter: now.Add(23*time.Hour + time.Minute), State: report.Served, Observed: state,
		}},
	}
}

// violationFindings returns the real findings about a host that was quarantined for a violation.
func violationFindings() []*health.Finding {
	record := keylimestate.Record{Settings: &keylimestate.Settings{Policy: "base"}, Binding: &keylimestate.Binding{Managed: true}}
	record.Status.State = keylimestate.Failing
	record.Status.Violation = true
	record.Status.Policy = "base"
	record.Status.Reason = "ima.validation.ima-ng.not_in_allowlist"
	attestations := keylimestatus.NewAttestations(&keylimestate.Fleet{Poll: new(keylimestate.Poll), Hosts: []keylimestate.Host{{Name: "node1", Record: record}}})
	h := sampleHost("node1", "agent", observed.InUse, time.Now())
	h.State = "quarantined"
	h.Certificates = nil // the snapshot has no PKI mounts
	h.Keylime = attestations.ForHost("node1", true)
	findings := health.Assess(&snapshot.Snapshot{Hosts: []*snapshot.Host{h}, Keylime: attestations}, nil).Findings
	return slices.DeleteFunc(findings, func(f *health.Finding) bool { return f.Host != h.Name })
}

// TestGoldenScreens records the main screens as a terminal of 80 columns shows them.
func TestGoldenScreens(t *testing.T) {
	now := time.Date(2026, 12, 27, 12, 0, 0, 0, time.UTC)
	healthy := sampleHost("web3", "nginx", observed.InUse, now)
	failed := sampleHost("web4", "nginx", observed.Failed, now)
	failed.LastRefusal = &openbao.Refusal{At: now.Add(-time.Minute), Rule: "clone"}
	attested := sampleHost("node2", "agent", observed.InUse, now)
	attested.Keylime = &keylimestatus.Attestation{State: keylimestate.Attested, Checks: keylimestate.ChecksIdentity}
	violator := sampleHost("node1", "agent", observed.InUse, now)
	violator.State = "quarantined"
	violator.Keylime = &keylimestatus.Attestation{State: keylimestate.Failing, UUID: strings.Repeat("cd", 32)}
	applied := &rollout.Result{Host: "bao", TPM: healthy.TPMIDs[0], Served: []remote.InstalledCertificate{
		{Certificate: "verifier", CommonName: "bao.example.test", NotAfter: now, Observed: observed.InUse, StartedUnit: "keylime_verifier.service"},
		{Certificate: "verifier-client", CommonName: "bao.example.test", NotAfter: now},
	}}
	findings := append(violationFindings(), &health.Finding{Level: health.Problem, Host: "web4", Message: "The certificate for nginx is " + observed.Failed.Label() + "."})
	for name, show := range map[string]func(io.Writer){
		"hosts": func(w io.Writer) {
			printHostSummaries(w, []*snapshot.Host{violator, attested, healthy, failed}, findings, now)
		},
		"host-healthy": func(w io.Writer) { printHost(w, hostOutput{HostDetail: &snapshot.HostDetail{Host: *healthy}}, now) },
		"host-failing": func(w io.Writer) {
			printHost(w, hostOutput{&snapshot.HostDetail{Host: *violator}, violationFindings()}, now)
		},
		"status": func(w io.Writer) { printStatus(w, &health.Report{Hosts: 2, Healthy: 1, Findings: violationFindings()}) },
		"apply":  func(w io.Writer) { printHostResult(w, applied) },
		"pending": func(w io.Writer) {
			printPendingMachines(w, []openbao.PendingMachine{{
				WantedName: "web5", Manufacturer: "id:49465800", Model: "SLB9670", Class: "hardware", Address: "192.0.2.15", FirstSeen: now.Format(time.RFC3339),
			}})
		},
		"bans": func(w io.Writer) {
			printBans(w, []*openbao.Ban{{Name: string(healthy.TPMIDs[0]), Host: "web4", Reason: "deleted", At: time.Now().Add(-2 * time.Hour)}})
		},
	} {
		screen := termtest.Capture(t, "dumb", "", func(w io.Writer) {
			must.OK(t, termcolor.PrintJSONOrTable(w, false, name, func(w io.Writer, _ string) { show(w) }))
		})
		golden.Check(t, "screen-"+name+".golden", screen, *update)
		for line := range strings.SplitSeq(screen, "\n") {
			if utf8.RuneCountInString(strings.TrimRight(line, " ")) > 80 {
				t.Errorf("%s: %q is too wide", name, line)
			}
		}
		if count := strings.Count(screen, "omen enable"); name == "host-failing" && count != 1 {
			t.Errorf("omen host advises omen enable %d times", count)
		}
	}
}
