// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"strings"
	"testing"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/config"
)

// A report is sent once. One that is refused costs a line in status, and no login before its time.
func TestReportIsSentWhenItIsNew(t *testing.T) {
	s := newServer(t)
	s.role = `{"allowed_domains":["web.test"],"allow_bare_domains":true}`
	p := newProver(t, s)
	p.install, p.Version = &install.Installer{Root: t.TempDir(), StateDir: "/state"}, "v0.3.0"
	p.config.Certificates = []config.Certificate{*byWord(t)}
	step := func(name string, news bool, requests, remarks int) {
		t.Helper()
		state := p.State()
		p.noteReport(state)
		err := p.CheckIn(t.Context())
		if said := p.State().Remarks; err != nil || state.News != news || s.asked("/report") != requests || len(said) != remarks {
			t.Fatalf("%s: %v, news %t, %d requests, remarks %q", name, err, state.News, s.asked("/report"), said)
		}
	}
	step("denied", true, 1, 1)
	if said := p.State().Remarks[0]; !strings.Contains(said, "omen apply lets its policy update") {
		t.Error(said)
	}
	s.reports = []*report.Report{}
	step("allowed", false, 2, 0)
	step("unchanged", false, 2, 0)
	p.Version = "v0.4.0"
	step("upgraded", true, 3, 0)
	last := s.reports[1]
	if nginx, _ := last.Find("nginx"); last.Version != "v0.4.0" || nginx.State != report.NotServed || last.Alarms[0] != s.reports[0].Alarms[0] {
		t.Errorf("%+v", last)
	}
}
