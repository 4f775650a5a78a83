// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/internal/util/sleep"
)

const programsLine = "attest_programs = true\n"

// newAptFleet returns a fleet whose node is attested, and has reported that it uses apt.
func newAptFleet(t *testing.T) *keylimeFleet {
	t.Helper()
	f := newKeylimeFleet(t)
	f.hosts = strings.Replace(f.hosts, `attest = "base"`, "attest = true", 1)
	f.applyLines("").expect(0)
	f.reportNode(keylimestate.Attested, keylimestate.Findings{Checks: keylimestate.ChecksIdentity})
	f.reportPrograms("")
	return f
}

// applyLines applies the fleet with further lines, which begin in the table of the node.
func (f *keylimeFleet) applyLines(lines string) *result {
	f.t.Helper()
	f.file = writeFleetFile(f.t, f.hosts+lines)
	return f.omen("apply -y --no-ssh")
}

func (f *keylimeFleet) reportPrograms(state report.ProgramsState) {
	f.t.Helper()
	f.node.SendReport(report.Report{Version: "0.3.0", PackageManager: report.Apt, Programs: state})
}

// startPolls reports a poll every second, until stop is called.
func (f *keylimeFleet) startPolls() (stop func()) {
	ctx, cancel := context.WithCancel(f.t.Context())
	var polls sync.WaitGroup
	polls.Go(func() {
		for sleep.For(ctx, time.Second) {
			f.send(keylimestate.Report{})
		}
	})
	return func() {
		cancel()
		polls.Wait()
	}
}

// wantNoSteps ignores the drift of the fleet's hosts, which have no omen-agent.
func (f *keylimeFleet) wantNoSteps() {
	f.t.Helper()
	f.omen("plan --no-ssh --json").expect(10, `"hosts": \[\]`)
}

func sendEmptyList(h *fleettest.Host, name string) error {
	body, err := json.Marshal(map[string]string{"list": packagelist.List{}.String()})
	if err != nil {
		return err
	}
	return h.Post(keylimestate.PackagesPath(fleettest.AuthPath, name), body)
}

// answerNode reports the answer to the node's list, after the controller has applied its current settings.
func (f *keylimeFleet) answerNode(answer keylimestate.Programs) {
	f.t.Helper()
	record := f.nodeRecord()
	answer.List = record.ListDigest
	record.Binding.Revision = record.Settings.Revision
	if answer.IsAssigned() {
		record.Status.Findings = keylimestate.Findings{Checks: keylimestate.ChecksPrograms, Policy: keylimestate.HostPolicyName(f.node.ID), IMAPCR: keylimestate.IMAPCRRequired}
	}
	f.send(keylimestate.Report{Hosts: []keylimestate.Update{{Host: "node", Binding: record.Binding, Status: record.Status, Programs: answer.Bounded()}}})
}

func TestCommandsFollowAttestProgramsUntilItIsRemoved(t *testing.T) {
	t.Parallel()
	f := newAptFleet(t)
	runOmenLine(t, "hosts").expect(0, `KEYLIME\s+PROGRAMS`, `attested \(identity only\)\s+not checked`)
	f.applyLines(programsLine).expect(0, "grant permission to read the hosts' package lists", `from signed packages and from policy "omen-local"`)
	f.wantNoSteps()
	f.omen("audit").expect(0)
	runOmenLine(t, "import -f -").expect(0, "attest = true\n"+programsLine)
	runOmenLine(t, "status").expect(10, "has not picked up attest_programs", "omen-agent report")

	f.reportPrograms(report.ProgramsReboot)
	must.OK(t, sendEmptyList(f.node, "node"))
	f.answerNode(keylimestate.Programs{Stage: keylimestate.StageReboot})
	runOmenLine(t, "status").expect(10, "Programs are not checked: the host needs a reboot")
	stopPolls := f.startPolls()
	f.omen("apply -y --no-ssh --wait 1h --without tenant").expect(10, "! node  programs are not checked: the host needs a reboot.*\n  hint: Upgrade", "did not wait for node")
	stopPolls()

	f.reportPrograms(report.ProgramsMeasured)
	f.answerNode(keylimestate.Programs{Stage: keylimestate.StageUnlisted, Paths: []string{"/etc/cron.weekly/x", "/opt/\x1b[2J"}})
	runOmenLine(t, "host node").expect(0, `"/etc/cron.weekly/x", "/opt/\\x1b\[2J"`, "allow trusted copies")
	runOmenLine(t, "hosts node --json").expect(0, `"programs": "not-checked"`, `"stage": "unlisted"`)

	f.answerNode(keylimestate.Programs{Stage: keylimestate.StageChecked, Assigned: true})
	runOmenLine(t, "hosts node").expect(0, `attested\s+checked`)
	f.omen("apply -y --no-ssh").expect(0, `node  attested by Keylime \(programs checked\)`)

	f.applyLines("").expect(0, "stop checking programs", "remove the permission to send its package list")
	f.wantNoSteps()
	if r := f.nodeRecord(); r.WantsPrograms() || r.ListDigest != "" || !r.NeedsAdd() {
		t.Errorf("got %+v", r)
	}
}

func TestHostMayUseOnlyItsOwnPackageList(t *testing.T) {
	t.Parallel()
	f := newAptFleet(t)
	web := f.NewHost("web")
	webTable := fmt.Sprintf("[host.web]\ntpm = %q\nagent = 'web.example.test'\nattest = true\nrequire_attestation = '1s'\n", web.ID)
	f.applyLines(programsLine + webTable).expect(0)
	ownPath, otherPath := keylimestate.PackagesPath(fleettest.AuthPath, "web"), keylimestate.PackagesPath(fleettest.AuthPath, "node")
	wantCapabilities := func(host, want string) {
		t.Helper()
		got := f.Capabilities([]string{attest.HostPolicy(host)}, []string{ownPath, otherPath})
		if text := fmt.Sprint(got[ownPath], got[otherPath]); text != want {
			t.Errorf("%s: got %s, want %s", host, text, want)
		}
	}
	wantCapabilities("web", "[deny] [deny]")
	wantCapabilities("tenant", "[read] [read]")

	f.applyLines(programsLine+webTable+programsLine).expect(0, "let restricted hosts send their package lists")
	f.omen("audit").expect(0)
	wantCapabilities("web", "[read update] [deny]")
	web.Login()
	wait.For(t, time.Minute, "the restriction", func() bool {
		f.reportWeb(keylimestate.Status{State: keylimestate.GivenUp})
		return strings.Contains(runOmenLine(t, "hosts web").stdout, "RESTRICTED")
	})
	must.OK(t, sendEmptyList(web, "web"))
	if f.CanWrite(web.Login(), otherPath) {
		t.Error("the restricted host may write another host's list")
	}

	f.applyLines(programsLine + strings.Replace(webTable, "[host.web]", "[host.www]\nwas = 'web'", 1) + programsLine).expect(0)
	wantCapabilities("www", "[deny] [deny]")
	must.OK(t, sendEmptyList(web, "www"))
}
