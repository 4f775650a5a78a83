// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/host/systemtrust"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

// configWithTrustProfile returns the host's configuration with an additional [[certificate]] table
// for the given trust profile. An empty profile adds no table.
func (f *trustFixture) configWithTrustProfile(profile string) *config.Config {
	file := filepath.Join(f.t.TempDir(), "agent.toml")
	text := "[openbao]\naddresses = \"https://bao.test\"\nrole = \"r\"\nca_file = \"ROOT\"\n[pki]\nanchor = \"ROOT\"\n"
	if profile != "" {
		text += "[[certificate]]\nname = \"trust\"\nprofile = \"" + profile + "\"\n"
	}
	writeFileWithParents(f.t, file, strings.ReplaceAll(text, "ROOT", file))
	c, _ := config.LoadPartial(file) // ignore the errors of the incomplete configuration
	c.OpenBao = f.config.OpenBao
	c.PKI = f.config.PKI
	c.Keylime = f.config.Keylime
	c.Certificates = f.config.Certificates
	return c
}

// wantSystemRoots runs a repair, and checks that the system trust store contains the given roots.
// It expects an alarm that contains wantAlarm, or no alarm if wantAlarm is empty.
func (f *trustFixture) wantSystemRoots(wantAlarm string, roots ...*x509.Certificate) {
	f.t.Helper()
	must.OK(f.t, f.loadTrust())
	s := f.repair(f.t.Context())
	if got := f.buildReport(s).SystemRoots; !slices.Equal(got, digestsOf(roots)) {
		f.t.Errorf("the store has %+v, not %q", s.SystemRoots, joinCommonNames(roots))
	}
	i := slices.IndexFunc(s.Alarms, func(a Alarm) bool { return a.Certificate == "trust" })
	if (i >= 0) != (wantAlarm != "") || i >= 0 && !strings.Contains(s.Alarms[i].Reason, wantAlarm) {
		f.t.Errorf("alarms %+v", s.Alarms)
	}
	if next := planRenewal(desiredState{}, s, f.now()); !s.Usable(f.now()) || time.Until(next.At) < time.Minute {
		f.t.Errorf("services wait, or a renewal is due: %+v", next)
	}
}

func TestSystemTrustStoreFollowsProfile(t *testing.T) {
	pki, f := newFakePKI(t)
	command := filepath.Join(f.root(), "usr/sbin/update-ca-certificates")
	script := func(text string) {
		writeFileWithParents(t, command, "#!/bin/sh\n"+text)
		must.OK(t, os.Chmod(command, 0o755))
	}
	noProfile := f.configWithTrustProfile("")
	f.config = f.configWithTrustProfile("trust-any-name")
	if fingerprint(f.config) != fingerprint(noProfile) {
		t.Error("the trust profile changes the fingerprint")
	}
	f.wantSystemRoots("install the package ca-certificates")
	writeFileWithParents(t, filepath.Join(f.root(), "usr/local/share/ca-certificates/theirs.crt"), "")
	script("echo no space; exit 1")
	f.wantSystemRoots("no space")
	script("")
	f.pinCAs("root.pem", pki.roots[0], pki.clients)
	f.renew()
	f.wantSystemRoots("", pki.roots[0])
	if !f.buildReport(f.repair(t.Context())).TrustsAnyName {
		t.Error("the report does not name the wider trust")
	}
	if _, err := f.Forget(t.Context()); err == nil || !strings.Contains(err.Error(), "trust store") {
		t.Errorf("forget: %v", err)
	}

	newestConfig := f.config
	f.config = noProfile
	f.LoadConfig = func() (*config.Config, error) { return newestConfig, nil }
	f.wantSystemRoots("", pki.roots[0]) // a daemon with an outdated configuration must keep the root
	f.config = f.configWithTrustProfile("trust")
	f.LoadConfig = nil
	f.wantSystemRoots("can then pose as any website")
	if err := f.syncSystemTrust(t.Context()); !strings.Contains(fmt.Sprint(err), "can sign for any name") || strings.Contains(errhint.Of(err), "omen ca replace") {
		t.Errorf("%v, hint %q", err, errhint.Of(err))
	}

	template := *pki.roots[1]
	template.PermittedDNSDomains = []string{"example.test"}
	constrainedRoot := pki.issue(t, &template, pki.roots[1], pki.roots[1].PublicKey)
	f.pinCAs("root.pem", pki.roots[0], constrainedRoot)
	f.renew()
	f.wantSystemRoots("", constrainedRoot)
	f.config = noProfile
	f.wantSystemRoots("")
	if f.systemTrust().InUse() {
		t.Error("the record is left")
	}
}

// A root that was removed from the store stays in the CA bundle until the bundle is rebuilt. Only
// the record file tracks such roots, so an unreadable record must not count as an empty store.
func TestUnreadableTrustStoreRecordIsAnError(t *testing.T) {
	pki, f := newFakePKI(t)
	command := filepath.Join(f.root(), "usr/sbin/update-ca-certificates")
	writeFileWithParents(t, command, "#!/bin/sh\n")
	must.OK(t, os.Chmod(command, 0o755))
	writeFileWithParents(t, filepath.Join(f.root(), "usr/local/share/ca-certificates/theirs.crt"), "")
	f.config = f.configWithTrustProfile("trust-any-name")
	f.wantSystemRoots("", pki.roots[0])

	record := filepath.Join(f.tpm.StateDir, systemtrust.RecordFile)
	must.OK(t, os.Remove(record))
	must.OK(t, os.Symlink(systemtrust.RecordFile, record)) // opening the symlink fails with ELOOP
	f.wantSystemRoots("cannot check the system trust store", pki.roots[0])
	if removed, err := f.systemTrust().Clear(t.Context()); err == nil || len(removed) > 0 {
		t.Errorf("emptyStore reports %q as removed: %v", removed, err)
	}
	if _, err := f.Forget(t.Context()); err == nil || !strings.Contains(err.Error(), "cannot check") {
		t.Errorf("forget: %v", err)
	}
}
