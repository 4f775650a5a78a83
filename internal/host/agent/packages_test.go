// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/internal/host/aptgate"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/testutil/must"
)

func (b *fakeBao) handlePackages(w http.ResponseWriter) {
	switch response := popScript(&b.packages); response {
	case "denied":
		writeError(w, http.StatusForbidden, "permission denied")
	case "":
		writeJSON(w, map[string]any{"data": keylimestate.PackageStatus{Enabled: true, Digest: "stored"}})
	default:
		writeJSON(w, map[string]any{"data": json.RawMessage(response)})
	}
}

func TestOnlyOpenBaoExemptsHostFromHook(t *testing.T) {
	f, server := newAptHost(t)
	for _, tc := range []struct {
		login, programs, response string
		wantExempt                bool
	}{
		{programs: "", wantExempt: true},
		{login: "host-disabled", programs: "none", wantExempt: true},
		{login: "host-unknown", programs: "none", wantExempt: true},
		{response: `{"enabled": false}`, programs: "none", wantExempt: true},
		{response: `{"enabled": true, "quarantined": true}`, programs: "none", wantExempt: true},
		{login: "boot-policy", programs: "none"},
		{login: "internal", programs: "none"},
		{response: "denied", programs: "none"},
	} {
		server.loginScript = slices.Repeat([]string{tc.login}, 3)
		server.programs = tc.programs
		server.packages = []string{tc.response}
		_, err := f.PackageGate().Server.Read(t.Context(), bao.AnswerOnly)
		if err == nil || errors.Is(err, aptgate.ErrExempt) != tc.wantExempt {
			t.Errorf("%+v: got %v", tc, err)
		}
	}
}

func TestWaitForAnswerOutlastsToken(t *testing.T) {
	f, server := newAptHost(t)
	server.programs = keylimestate.NoList
	p := &packageServer{agent: f.Agent}
	wantLogins := func(want int) {
		t.Helper()
		must.Get(p.Read(t.Context(), bao.AnswerOnly))(t)
		if len(server.logins) != want {
			t.Fatalf("%d logins, want %d", len(server.logins), want)
		}
	}
	wantLogins(1)
	wantLogins(1)
	p.session.Expiry = time.Now()
	wantLogins(2)
	server.packages = []string{"denied"}
	wantLogins(3)
}

func TestDaemonLearnsOfLostListAndQuarantine(t *testing.T) {
	f, server := newAptHost(t)
	if news := f.PackageNews(f.State()); news.Gate != nil {
		t.Error("a host without the setting sends a list")
	}
	wantDigest := func(want string) {
		t.Helper()
		if news := f.PackageNews(f.State()); news.Gate == nil || news.Digest != want {
			t.Fatalf("got %+v, want the digest %q", news, want)
		}
	}
	server.programs = keylimestate.NoList
	must.Get(f.PackageGate().Server.Write(t.Context(), "list"))(t)
	wantDigest("stored")
	must.OK(t, f.CheckIn(t.Context()))
	wantDigest(keylimestate.NoList)
	server.loginScript = slices.Repeat([]string{"host-disabled"}, 3)
	_ = f.CheckIn(t.Context())
	wantDigest("")
}

func TestRefusedInstallationIsReportedUntilSettingEnds(t *testing.T) {
	f, server := newAptHost(t)
	dir := filepath.Join(f.root(), "var/lib/omen-agent/state/packages")
	must.OK(t, os.MkdirAll(dir, 0o700))
	writePrivateFile(t, dir+"/record.json", fmt.Sprintf(`{"refused": {"time": %q, "reason": "unknown"}}`, f.now().Format(time.RFC3339)))
	for _, programs := range []string{keylimestate.NoList, ""} {
		server.programs = programs
		r := must.Get(f.Report(t.Context()))(t)
		if _, isReported := r.Alarm(string(AlarmPackages)); isReported != (programs != "") {
			t.Errorf("with the metadata %q, the report has %+v", programs, r.Alarms)
		}
	}
}

func TestExemptionOfIMAPolicyIsReportedUntilReboot(t *testing.T) {
	f, server := newAptHost(t)
	server.programs = keylimestate.NoList
	for _, dir := range []string{"/etc/ima", "/sys/kernel/security/ima", "/run/omen-agent"} {
		must.OK(t, os.MkdirAll(f.root()+dir, 0o700))
	}
	writePrivateFile(t, f.root()+"/sys/kernel/security/ima/ascii_runtime_measurements", "10 00 ima-ng sha256:02 /usr/bin/dash\n")
	for _, exemption := range []string{"dont_measure fsname=tmpfs\n", ""} {
		writePrivateFile(t, f.root()+"/etc/ima/ima-policy", exemption+"measure func=BPRM_CHECK\n")
		if gap := must.Get(f.Report(t.Context()))(t).IMAGap; gap.Rule != "dont_measure fsname=tmpfs" {
			t.Errorf("with %q, the report has %+v", exemption, gap)
		}
	}
}

func TestUnsentListIsReported(t *testing.T) {
	f, server := newAptHost(t)
	server.programs = keylimestate.NoList
	dir := filepath.Join(f.root(), "var/lib/omen-agent/state/packages")
	must.OK(t, os.MkdirAll(dir, 0o700))
	writePrivateFile(t, dir+"/send-failure", "the list is too long")
	r := must.Get(f.Report(t.Context()))(t)
	if _, isReported := r.Alarm(string(AlarmPackages)); !isReported {
		t.Errorf("the report has %+v", r.Alarms)
	}
}

func TestAptNeedsNoAnswerWhenSettingReturns(t *testing.T) {
	f, server := newAptHost(t)
	dir := filepath.Join(f.root(), "var/lib/omen-agent/state/packages")
	must.OK(t, os.MkdirAll(dir, 0o700))
	writePrivateFile(t, dir+"/record.json", `{"may_be_checked": true}`)
	for i, programs := range []string{keylimestate.NoList, "", keylimestate.NoList} {
		server.programs = programs
		must.OK(t, f.CheckIn(t.Context()))
		if got := aptgate.MayBeChecked(f.root()); got != (i == 0) {
			t.Errorf("after login %d, apt needs an answer: %t", i+1, got)
		}
	}
}
