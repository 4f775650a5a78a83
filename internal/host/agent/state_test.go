// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"crypto/x509"
	"errors"
	"math/big"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
)

// An adopted certificate may be valid for ten years. It must still be renewed as if it had the
// configured TTL.
func TestRenewAtCapsLifetimeAtConfiguredTTL(t *testing.T) {
	now := time.Now()
	for _, notAfter := range []time.Time{now.Add(24 * time.Hour), now.AddDate(10, 0, 0)} {
		c := Certificate{
			Serial: "01", NotBefore: now, NotAfter: notAfter,
			Config: &config.Certificate{Profile: "keylime-verifier", TTL: config.Duration{Duration: 24 * time.Hour}},
		}
		if dueIn := renewAt(c, nil, now).Sub(now); dueIn < 14*time.Hour || dueIn > 16*time.Hour {
			t.Errorf("valid until %s, due in %s", notAfter, dueIn)
		}
	}
}

// The agent copies a root from the anchor file instead of requesting it. The root is due if the
// installed copy differs from the anchor. Otherwise it is checked again after a day.
func TestRootChangeTriggersRenewal(t *testing.T) {
	now := time.Now()
	anchor := &x509.Certificate{SerialNumber: big.NewInt(0x0102), NotAfter: now.AddDate(-1, 0, 0)} // an expired anchor does not make the root due
	c := config.Certificate{Name: "push-agent", Profile: "keylime-push-agent", Anchor: "/a"}
	roots := []*x509.Certificate{anchor, {SerialNumber: big.NewInt(9)}}
	for name, tc := range map[string]struct {
		installed []install.Certificate
		wantDue   bool
	}{
		"nothing":      {nil, true},
		"other name":   {[]install.Certificate{{Name: "push-agent", Serial: "01:02", NotAfter: anchor.NotAfter}}, true},
		"other serial": {[]install.Certificate{{Name: "root", Serial: "09", NotAfter: anchor.NotAfter}}, true},
		"other end":    {[]install.Certificate{{Name: "root", Serial: "01:02", NotAfter: now}}, true},
		"the anchor":   {[]install.Certificate{{Name: "root", Serial: "01:02", NotAfter: anchor.NotAfter}}, false},
	} {
		s := &State{Time: now, Status: new(Status)}
		s.addCertificate(&c, roots, &install.State{Certificates: tc.installed})
		got := s.Certificates[0]
		if got.Name != "push-agent" || got.Service != "keylime_push_model_agent.service" || got.RenewAt.After(now) == tc.wantDue {
			t.Errorf("%s: %+v", name, got)
		}
	}
	a, _ := newAgentWithThreeSets(t)
	a.config.Certificates[0] = c
	if r := a.newSignedRenewal(t, "push-agent"); len(r.orders) > 0 {
		t.Errorf("issued for a root: %v", r.orders)
	}
}

func TestDanglingCurrentSymlinkCountsAsNotInstalled(t *testing.T) {
	a, root := newAgentWithTenant(t)
	sets := filepath.Join(root, "var/lib/omen-agent/keylime")
	current, err := os.Readlink(filepath.Join(sets, "current"))
	if err == nil {
		err = os.RemoveAll(filepath.Join(sets, current))
	}
	must.OK(t, err)
	status, err := a.Status()
	if err != nil || !status.NextRenewal.IsZero() || status.Usable(time.Now()) {
		t.Errorf("%+v, %v", status, err)
	}
	if _, err := a.installer.Current(); !errors.Is(err, install.ErrNotInstalled) {
		t.Error(err)
	}
}

func TestInterruptedInstallationTriggersRenewal(t *testing.T) {
	a, root := newAgentWithInstalledSets(t)
	writeFileWithParents(t, filepath.Join(root, "var/lib/omen-agent/keylime/journal"), "{}")
	if s := wantDue(t, a, "", "tenant", "web", "other"); !s.Interrupted || !s.NextRenewal.IsZero() {
		t.Errorf("%+v", s.Status)
	}
}

func TestRunningInstallationPostponesRenewal(t *testing.T) {
	a, root := newAgentWithInstalledSets(t)
	lock, err := a.installer.Lock()
	must.OK(t, err)
	writeFileWithParents(t, filepath.Join(root, "var/lib/omen-agent/keylime/journal"), "{}")
	if s := wantDue(t, a, ""); !s.RecheckSoon || slices.ContainsFunc(s.Alarms, func(a Alarm) bool { return a.Kind != AlarmSetup }) { // this host has no TPM
		t.Errorf("Soon = %v, alarms = %v; want another look soon and no alarm", s.RecheckSoon, s.Alarms)
	}
	must.OK(t, lock.Close())
	wantDue(t, a, "", "tenant", "web", "other")
}
