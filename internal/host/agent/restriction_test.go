// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
)

func hasRestrictionAlarm(s *State) bool {
	return slices.ContainsFunc(s.Alarms, func(a Alarm) bool { return a.Kind == AlarmRestriction && strings.Contains(a.Reason, "given-up") })
}

func TestRestrictedHostDeletesSecretsUntilRestrictionEnds(t *testing.T) {
	f := newSecretsFixture(t, "/dev/shm")
	f.mustFetch("old")
	f.server.restriction = "given-up"
	if err := f.fetch("new", "404"); !IsRestricted(err) || !hasRestrictionAlarm(f.State()) {
		t.Errorf("got %v and the alarms %+v", err, f.State().Alarms)
	}
	f.wantValue("restricted", "")
	if err := f.CheckIn(t.Context()); !IsRestricted(err) {
		t.Errorf("the check-in ended with %v", err)
	}

	f.server.restriction = ""
	must.OK(t, f.CheckIn(t.Context()))
	f.wantValue("attested again", "new")
	if hasRestrictionAlarm(f.State()) {
		t.Error("the alarm remains")
	}
}

// The denial of one request would end the whole renewal, including that of Keylime's certificate.
func TestRestrictedHostRequestsOnlyKeylimeCertificate(t *testing.T) {
	server := newFakeBao(t)
	server.restriction = "given-up"
	f := newLoginFixture(t, server)
	f.installer = &install.Installer{Root: t.TempDir(), StateDir: "/state"}
	f.config.Certificates = []config.Certificate{*nginxProfileCert(t).WithNames("web.test", nil, nil)}
	if _, err := f.Renew(t.Context(), nil); !IsRestricted(err) || !IsRejected(err) {
		t.Errorf("got %v", err)
	}
	if _, err := f.DryRun(t.Context(), nil); !IsRestricted(err) {
		t.Errorf("the dry run ended with %v", err)
	}
	if slices.ContainsFunc(server.paths, func(path string) bool { return strings.Contains(path, "spire.nginx") }) {
		t.Errorf("requests: %q", server.paths)
	}

	session := &bao.Session{Metadata: map[string]string{"unattested": "given-up"}}
	must.OK(t, checkRestrictionFor(session, &config.Certificate{Profile: keylime.Agent}))
}
