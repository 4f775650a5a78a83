// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"crypto/x509"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/systemtrust"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

// configWithTrustProfile returns the host's configuration with an additional [[certificate]] table
// for the given trust profile. An empty profile adds no table.
func (h *trustFixture) configWithTrustProfile(profile string) *config.Config {
	file := filepath.Join(h.t.TempDir(), "agent.toml")
	text := "[openbao]\naddresses = \"https://bao.test\"\nrole = \"r\"\nca_file = \"ROOT\"\n[pki]\nanchor = \"ROOT\"\n"
	if profile != "" {
		text += "[[certificate]]\nname = \"trust\"\nprofile = \"" + profile + "\"\n"
	}
	writeFileAndDirs(h.t, file, strings.ReplaceAll(text, "ROOT", file))
	c, _ := config.Sound(file) // ignore the errors of the incomplete configuration
	c.OpenBao = h.config.OpenBao
	c.PKI = h.config.PKI
	c.Keylime = h.config.Keylime
	c.Certificates = h.config.Certificates
	return c
}

// wantSystemRoots runs a repair, and checks that the system trust store contains the given roots.
// It expects an alarm that contains wantAlarm, or no alarm if wantAlarm is empty.
func (h *trustFixture) wantSystemRoots(wantAlarm string, roots ...*x509.Certificate) {
	h.t.Helper()
	must.OK(h.t, h.loadTrust())
	s := h.repair(h.t.Context())
	if got := h.buildReport(s).SystemRoots; !slices.Equal(got, digestsOf(roots)) {
		h.t.Errorf("the store has %+v, not %q", s.SystemRoots, joinCommonNames(roots))
	}
	i := slices.IndexFunc(s.Alarms, func(a Alarm) bool { return a.Certificate == "trust" })
	if (i >= 0) != (wantAlarm != "") || i >= 0 && !strings.Contains(s.Alarms[i].Reason, wantAlarm) {
		h.t.Errorf("alarms %+v", s.Alarms)
	}
	if next := planRenewal(desiredState{}, s, h.now()); !s.Usable(h.now()) || time.Until(next.At) < time.Minute {
		h.t.Errorf("services wait, or a renewal is due: %+v", next)
	}
}

func TestSystemTrustStoreFollowsProfile(t *testing.T) {
	pki, h := newFakePKI(t)
	command := filepath.Join(h.root(), "usr/sbin/update-ca-certificates")
	script := func(text string) {
		writeFileAndDirs(t, command, "#!/bin/sh\n"+text)
		must.OK(t, os.Chmod(command, 0o755))
	}
	noProfile := h.configWithTrustProfile("")
	h.config = h.configWithTrustProfile("trust-any-name")
	if fingerprint(h.config) != fingerprint(noProfile) {
		t.Error("the trust profile changes the fingerprint")
	}
	h.wantSystemRoots("install the package ca-certificates")
	writeFileAndDirs(t, filepath.Join(h.root(), "usr/local/share/ca-certificates/theirs.crt"), "")
	script("echo no space; exit 1")
	h.wantSystemRoots("no space")
	script("")
	h.pinCAs("root.pem", pki.roots[0], pki.clients)
	h.renew()
	h.wantSystemRoots("", pki.roots[0])
	if !h.buildReport(h.repair(t.Context())).TrustsAnyName {
		t.Error("the report does not name the wider trust")
	}
	if _, err := h.Forget(t.Context()); err == nil || !strings.Contains(err.Error(), "trust store") {
		t.Errorf("forget: %v", err)
	}

	newest := h.config
	h.config = noProfile
	h.Newest = func() (*config.Config, error) { return newest, nil }
	h.wantSystemRoots("", pki.roots[0]) // a daemon with an outdated configuration must keep the root
	h.config = h.configWithTrustProfile("trust")
	h.Newest = nil
	h.wantSystemRoots("can then pose as any website")
	if err := h.syncSystemTrust(t.Context()); !strings.Contains(errhint.Of(err), "omen ca replace --domain NAME") {
		t.Errorf("the error lacks the hint: %v", err)
	}

	template := *pki.roots[1]
	template.PermittedDNSDomains = []string{"example.test"}
	limited := pki.issue(t, &template, pki.roots[1], pki.roots[1].PublicKey)
	h.pinCAs("root.pem", pki.roots[0], limited)
	h.renew()
	h.wantSystemRoots("", limited)
	h.config = noProfile
	h.wantSystemRoots("")
	if h.systemTrust().InUse() {
		t.Error("the record is left")
	}
}

// The record lists a removed root until the CA bundle is rebuilt. If the record is unreadable, the
// bundle may therefore still contain a root.
func TestUnreadableStoreRecordIsNotTreatedAsEmpty(t *testing.T) {
	pki, h := newFakePKI(t)
	command := filepath.Join(h.root(), "usr/sbin/update-ca-certificates")
	writeFileAndDirs(t, command, "#!/bin/sh\n")
	must.OK(t, os.Chmod(command, 0o755))
	writeFileAndDirs(t, filepath.Join(h.root(), "usr/local/share/ca-certificates/theirs.crt"), "")
	h.config = h.configWithTrustProfile("trust-any-name")
	h.wantSystemRoots("", pki.roots[0])

	record := filepath.Join(h.tpm.StateDir, systemtrust.RecordFile)
	must.OK(t, os.Remove(record))
	must.OK(t, os.Symlink(systemtrust.RecordFile, record)) // opening the symlink fails with ELOOP
	h.wantSystemRoots("cannot check the system trust store", pki.roots[0])
	if removed, err := h.systemTrust().Clear(t.Context()); err == nil || len(removed) > 0 {
		t.Errorf("emptyStore reports %q as removed: %v", removed, err)
	}
	if _, err := h.Forget(t.Context()); err == nil || !strings.Contains(err.Error(), "cannot check") {
		t.Errorf("forget: %v", err)
	}
}
