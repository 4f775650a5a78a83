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
	"funlab.casa/omen/internal/util/errhint"
)

// trusting returns the configuration of a host with one more table of this profile, or none.
func (h *heir) trusting(profile string) *config.Config {
	file, text := filepath.Join(h.t.TempDir(), "agent.toml"), "[openbao]\naddresses = \"https://bao.test\"\nrole = \"r\"\nca_file = \"ROOT\"\n[pki]\nanchor = \"ROOT\"\n"
	if profile != "" {
		text += "[[certificate]]\nname = \"trust\"\nprofile = \"" + profile + "\"\n"
	}
	place(h.t, file, strings.ReplaceAll(text, "ROOT", file))
	c, _ := config.Sound(file) // it has no certificate yet
	c.OpenBao, c.PKI, c.Keylime, c.Certificates = h.config.OpenBao, h.config.PKI, h.config.Keylime, h.config.Certificates
	return c
}

// stores wants a look to leave these roots in the store, with an alarm that has this text or none.
func (h *heir) stores(alarm string, roots ...*x509.Certificate) {
	h.t.Helper()
	succeeds(h.t, h.loadTrust())
	s := h.repair(h.t.Context())
	if got := h.reportOf(s).SystemRoots; !slices.Equal(got, digestsOf(roots)) {
		h.t.Errorf("the store has %+v, not %q", s.SystemRoots, namesOf(roots))
	}
	at := slices.IndexFunc(s.Alarms, func(a Alarm) bool { return a.Certificate == "trust" })
	if (at >= 0) != (alarm != "") || at >= 0 && !strings.Contains(s.Alarms[at].Reason, alarm) {
		h.t.Errorf("alarms %+v", s.Alarms)
	}
	if next := due(wanted{}, s, h.now()); !s.Usable(h.now()) || time.Until(next.At) < time.Minute {
		h.t.Errorf("services wait, or a renewal is due: %+v", next)
	}
}

func TestSystemStore(t *testing.T) {
	d, h := newDynasty(t)
	command := filepath.Join(h.root(), "usr/sbin/update-ca-certificates")
	script := func(text string) {
		place(t, command, "#!/bin/sh\n"+text)
		succeeds(t, os.Chmod(command, 0o755))
	}
	without := h.trusting("")
	h.config = h.trusting("trust-any-name")
	if fingerprint(h.config) != fingerprint(without) {
		t.Error("the word has services restart")
	}
	h.stores("install the package ca-certificates")
	place(t, filepath.Join(h.root(), "usr/local/share/ca-certificates/theirs.crt"), "")
	script("echo no space; exit 1")
	h.stores("no space")
	script("")
	h.pin("root.pem", d.roots[0], d.clients)
	h.renew()
	h.stores("", d.roots[0])
	if !h.reportOf(h.repair(t.Context())).TrustsAnyName {
		t.Error("the report does not name the wider trust")
	}
	if _, err := h.Forget(t.Context()); err == nil || !strings.Contains(err.Error(), "trust store") {
		t.Errorf("forget: %v", err)
	}

	newest := h.config
	h.config, h.Newest = without, func() (*config.Config, error) { return newest, nil }
	h.stores("", d.roots[0]) // a daemon that was not reloaded
	h.config, h.Newest = h.trusting("trust"), nil
	h.stores("can then pose as any website")
	if err := h.syncSystemTrust(t.Context()); !strings.Contains(errhint.Of(err), "omen ca replace --domain NAME") {
		t.Errorf("a command is told: %v", err)
	}

	template := *d.roots[1]
	template.PermittedDNSDomains = []string{"example.test"}
	limited := d.issue(t, &template, d.roots[1], d.roots[1].PublicKey)
	h.pin("root.pem", d.roots[0], limited)
	h.renew()
	h.stores("", limited)
	h.config = without
	if h.stores(""); h.systemTrust().InUse() {
		t.Error("the record is left")
	}
}

// The record lists a removed root until the bundle is rebuilt without it.
func TestUnreadableStoreRecordIsNoAllClear(t *testing.T) {
	d, h := newDynasty(t)
	command := filepath.Join(h.root(), "usr/sbin/update-ca-certificates")
	place(t, command, "#!/bin/sh\n")
	succeeds(t, os.Chmod(command, 0o755))
	place(t, filepath.Join(h.root(), "usr/local/share/ca-certificates/theirs.crt"), "")
	h.config = h.trusting("trust-any-name")
	h.stores("", d.roots[0])

	record := filepath.Join(h.tpm.StateDir, systemtrust.RecordFile)
	succeeds(t, os.Remove(record))
	succeeds(t, os.Symlink(systemtrust.RecordFile, record)) // opening it fails with ELOOP
	h.stores("cannot check the system trust store", d.roots[0])
	if removed, err := h.systemTrust().Clear(t.Context()); err == nil || len(removed) > 0 {
		t.Errorf("emptyStore reports %q as removed: %v", removed, err)
	}
	if _, err := h.Forget(t.Context()); err == nil || !strings.Contains(err.Error(), "cannot check") {
		t.Errorf("forget: %v", err)
	}
}
