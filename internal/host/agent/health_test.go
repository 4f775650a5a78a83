// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/alarm"
)

func hasAlarm(s *Status, kind AlarmKind) bool {
	return slices.ContainsFunc(s.Alarms, func(a Alarm) bool { return a.Kind == kind })
}

// A renewal leaves the certificate of a dead container unverified, which must not end the alarm.
func TestUnverifiedCertificateWithoutUnitRaisesAlarm(t *testing.T) {
	t.Parallel()
	server := httptest.NewUnstartedServer(http.NotFoundHandler())
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()
	a, _ := newAgentWithThreeSets(t)
	a.certificate("web").Service.Probe = server.Listener.Addr().String()
	a.mustRenewOffline(t)
	for _, open := range []bool{true, false} {
		if !open {
			server.Close()
		}
		status, err := a.Health(t.Context())
		if err != nil || len(status.Unverified) != 1 || !hasAlarm(status, AlarmNotServed) {
			t.Errorf("port open %v: status has alarms %v, doubts %v, error %v", open, status.Alarms, status.Unverified, err)
		}
		a.now = time.Now
		mustReconcile(t, a)
		a.now = clockAheadBy(settleTime + time.Second)
		s := wantDue(t, a, "") // nothing is due, because a renewal would not help
		if !hasAlarm(s.Status, AlarmNotServed) {
			t.Errorf("port open %v: the daemon has alarms %v", open, s.Alarms)
		}
	}
}

func TestFailedHookOfServedCertificateRaisesAlarm(t *testing.T) {
	s := &State{Status: &Status{}, saved: &stateFile{}}
	s.Sets = []SetState{{Name: "mail"}, {Name: "web", ReloadFailure: "reload with /bin/hook: exit status 7"}}
	s.assess(&facts{})
	if len(s.Alarms) != 1 || s.Level != alarm.Warning || s.Alarms[0].Certificate != "web" || !strings.Contains(s.Alarms[0].Reason, "/bin/hook") {
		t.Errorf("got %+v", s.Alarms)
	}
}
