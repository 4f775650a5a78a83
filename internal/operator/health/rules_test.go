// SPDX-License-Identifier: Apache-2.0

package health

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/audit"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/jobs"
	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/observed"
	"funlab.casa/omen/internal/shared/report"
)

func describe(r *Report) (lines []string) {
	for _, f := range r.Findings {
		lines = append(lines, fmt.Sprintf("%s: %s %s", f.Level, f.Message, f.Command))
	}
	return lines
}

func TestExpiredCertificatesOfHostShareOneLine(t *testing.T) {
	f := newFixture(t)
	f.cert.NotAfter = f.Time.Add(-time.Hour)
	f.cert.Observed = observed.NotInUse
	second := *f.cert
	second.Name = "postfix"
	f.web.Certificates = append(f.web.Certificates, &second)
	f.web.Report.Certificates = append(f.web.Report.Certificates, report.Certificate{Name: second.Name})
	r := Assess(f.Snapshot, f.file)
	shown := slices.DeleteFunc(slices.Clone(r.Findings), (*Finding).IsRepeated)
	if len(r.Findings) != 4 || len(shown) != 1 || !strings.HasSuffix(shown[0].Message, "Also expired: postfix.") {
		t.Errorf("%d findings are shown of %q", len(shown), describe(r))
	}
}

func TestOutdatedAttestationAlarmIsOmittedOnlyWithAllResults(t *testing.T) {
	for name, tc := range map[string]struct {
		kind, poller string
		hasAllHosts  bool
		wantFindings int
	}{
		"all results":       {"attestation", "web", true, 0},
		"some hosts":        {"attestation", "web", false, 1},
		"another verifier":  {"attestation", "db", true, 1},
		"ended restriction": {"restriction", "db", true, 0},
	} {
		f := newFixture(t)
		f.raise(tc.kind, "warning")
		f.Keylime.Poll.By = tc.poller
		f.HasAllHosts = tc.hasAllHosts
		if r := Assess(f.Snapshot, f.file); len(r.Findings) != tc.wantFindings {
			t.Errorf("%s: %q", name, describe(r))
		}
	}
}

func TestHealthyFleetHasNoFindings(t *testing.T) {
	f := newFixture(t)
	if r := Assess(f.Snapshot, f.file); !r.OK || r.Healthy != 1 || len(r.Findings) > 0 {
		t.Errorf("%q", describe(r))
	}
	f.cert.State = report.NotServed
	f.cert.Observed = observed.Stopped
	f.raise("stopped", "info")
	if r := Assess(f.Snapshot, f.file); !r.OK || len(r.Findings) != 1 {
		t.Errorf("with a stopped service: %q", describe(r))
	}
}

func TestInitIsNoCommandIfMountSignsUnderForeignRoot(t *testing.T) {
	for _, isForeign := range []bool{false, true} {
		f := newFixture(t)
		f.LoginRoles = nil
		if isForeign {
			f.signer.Chain = newChain(t, "foreign")
		}
		r := Assess(f.Snapshot, f.file)
		if slices.ContainsFunc(r.Findings, func(f *Finding) bool { return f.Command == "omen init" }) == isForeign {
			t.Errorf("with a foreign root: %t, got %q", isForeign, describe(r))
		}
	}
}

func TestOnlyUnwantedRoleMayLackCertificate(t *testing.T) {
	for _, tc := range []struct{ isListed, isConfigured bool }{{false, false}, {true, false}, {false, true}} {
		f := newFixture(t)
		f.cert.NotAfter = time.Time{}
		if !tc.isListed {
			f.file.Hosts[0].Programs = nil
		}
		if !tc.isConfigured {
			f.web.Report.Certificates = nil
		}
		if r := Assess(f.Snapshot, f.file); r.OK == (tc.isListed || tc.isConfigured) {
			t.Errorf("%+v: %q", tc, describe(r))
		}
	}
}

func TestEachFaultHasItsFinding(t *testing.T) {
	for _, tc := range []struct {
		level  Level
		text   string
		inject func(*fixture)
	}{
		{Problem, "is not mounted, or this token cannot", func(f *fixture) { f.NoAuthMethod = true }},
		{Problem, "is not loaded", func(f *fixture) { f.PluginNotLoaded = true }},
		{NotChecked, "no current join document", func(f *fixture) { f.Fleet.Value.Digest = "" }},
		{Problem, "is sealed", func(f *fixture) { f.probe.Sealed = true }},
		{Problem, "has expired, or is not valid yet", func(f *fixture) {
			f.probe.Err = x509.CertificateInvalidError{Reason: x509.Expired, Cert: f.signer.Chain[0]}
		}},
		{Problem, "is not valid for bao", func(f *fixture) { f.probe.Err = x509.HostnameError{Host: "bao", Certificate: f.signer.Chain[0]} }},
		{Problem, "not accepted by the CAs", func(f *fixture) { f.probe.Err = &tls.CertificateVerificationError{Err: io.EOF} }},
		{Problem, "refuses connections", func(f *fixture) { f.probe.Err = errors.New("tls: certificate required") }},
		{Problem, "is not from OpenBao", func(f *fixture) { f.probe.Err = openbao.ErrNotOpenBao }},
		{NotChecked, "cannot reach the published", func(f *fixture) { f.probe.Err = io.EOF }},
		{NotChecked, "no longer published", func(f *fixture) { *f.probe = snapshot.Probe{Address: "https://old.test", Err: io.EOF} }},
		{NotChecked, "loopback", func(f *fixture) { f.probe.LoopbackOnly, f.HasAllHosts = true, false }},
		{Warning, "Hosts cannot renew after", func(f *fixture) {
			f.probe.Chain = []*x509.Certificate{{NotBefore: f.Time.Add(-90 * day), NotAfter: f.Time.Add(day)}}
		}},
		{Warning, "has not received the listener CA", func(f *fixture) { f.useOlderDocument() }},
		{Problem, "withdrawn listener CA", func(f *fixture) { f.useOlderDocument() }},
		{Warning, "join document that OpenBao does not have", func(f *fixture) { f.web.Report.Document = "other" }},
		{NotChecked, "set up by hand", func(f *fixture) { f.web.Report.Document = "" }},
		{NotChecked, "sent no report", func(f *fixture) { f.web.Report = nil }},
		{Problem, "audiences", func(f *fixture) { f.Config.Value.Audiences = nil }},
		{NotChecked, "No login since", func(f *fixture) { f.Config.Value.Changed.Time = f.Time }},
		{Problem, "role/omen does not exist", func(f *fixture) { f.LoginRoles = nil }},
		{Problem, "their own policies", func(f *fixture) { f.LoginRoles = sections("omen", openbao.LoginRole{EnrolmentMethod: "pending"}) }},
		{Warning, "can expire before", func(f *fixture) {
			f.LoginRoles = sections("omen", openbao.LoginRole{EnrolmentMethod: "pending", TokenTTL: 5})
		}},
		{Problem, "identity in OpenBao is disabled", func(f *fixture) { f.DisabledIdentities.Value = map[string]bool{"web": true} }},
		{Problem, "is quarantined", func(f *fixture) { f.web.State = "quarantined" }},
		{Problem, "has not logged in since", func(f *fixture) { f.web.LastSeen = time.Time{} }},
		{Problem, "does not list the login role", func(f *fixture) { f.web.Roles = nil }},
		{Problem, "by the rule clone", func(f *fixture) { f.web.LastRefusal = &openbao.Refusal{Rule: "clone"} }},
		{Problem, "by the rule boot-policy", func(f *fixture) { f.web.LastRefusal = &openbao.Refusal{Rule: "boot-policy"} }},
		{Problem, "is not enforced", func(f *fixture) { f.file.Hosts[0].Boot = fleet.BootSigned }},
		{Problem, "is not fully enforced", func(f *fixture) { f.web.BootExemptions = []string{"secure_boot"} }},
		{Problem, "host/web does not exist", func(f *fixture) { f.Hosts = nil }},
		{Problem, "its TPM is banned", func(f *fixture) { f.Hosts, f.Bans = nil, []*openbao.Ban{{Host: "web", Reason: "deleted"}} }},
		{Warning, "omen-host-gone exists", func(f *fixture) { f.HostPolicies.Value["gone"] = "" }},
		{Problem, "pki_int is not mounted", func(f *fixture) { f.Mounts = nil }},
		{Problem, "has no key", func(f *fixture) { f.signer.KeyID = "" }},
		{Problem, "pki_int is revoked", func(f *fixture) { f.IssuerSettings = sections("pki_int", snapshot.IssuerSettings{Revoked: true}) }},
		{Problem, "may not issue", func(f *fixture) { f.IssuerSettings = nil }},
		{Problem, "does not chain to a root", func(f *fixture) { f.signer.Chain = newChain(t, "other") }},
		{Problem, "has never belonged to the fleet", func(f *fixture) { f.trustForeignRoot() }},
		{Problem, "of pki_int expired", func(f *fixture) { f.Time = f.Time.AddDate(6, 0, 0) }},
		{Warning, "of pki_int expires in", func(f *fixture) { f.signer.Chain[0].NotAfter = f.Time.Add(time.Hour) }},
		{Warning, "is not being renewed", func(f *fixture) {
			f.CRLs = sections(f.signer.Path(), &x509.RevocationList{ThisUpdate: f.Time.Add(-day), NextUpdate: f.Time})
		}},
		{Problem, "has retired the root", func(f *fixture) { f.web.Report.Roots = []string{"newer"} }},
		{Problem, "does not trust the root", func(f *fixture) {
			f.web.Report.Document, f.web.Report.Roots, f.KnownRoots = "other", []string{"old"}, []string{"old"}
		}},
		{Problem, "omen-host-web does not exist", func(f *fixture) { clear(f.HostPolicies.Value) }},
		{Problem, "requests to pki_int/roles", func(f *fixture) { f.HostPolicies.Value["web"] = "" }},
		{Problem, "web.nginx does not exist", func(f *fixture) { f.web.Certificates = nil }},
		{Problem, "lists no name", func(f *fixture) { f.cert.PKIRole.Domains = nil }},
		{Problem, "stop renewals: allow_any_name", func(f *fixture) { f.cert.PKIRole.AllowAnyName = true }},
		{NotChecked, "does not use the default issuer", func(f *fixture) { f.cert.PKIRole.Fields["issuer_ref"] = "other" }},
		{Warning, "does not allow new.test", func(f *fixture) { f.file.Hosts[0].Programs[0].Names = []string{"new.test"} }},
		{Warning, "settings differ", func(f *fixture) { f.web.Report.SettingsDigest = "other" }},
		{Warning, "does not have the ttl", func(f *fixture) { f.file.Hosts[0].TTL = time.Hour }},
		{Problem, "nginx is revoked", func(f *fixture) { f.cert.Revoked = true }},
		{Problem, "has no record of the certificate", func(f *fixture) { f.cert.Unrecorded = true }},
		{Warning, "restored from an older snapshot", func(f *fixture) { f.cert.Unrecorded = true }},
		{Problem, "has no valid certificate", func(f *fixture) { f.cert.NotAfter = time.Time{} }},
		{Problem, "nginx expired", func(f *fixture) { f.cert.NotAfter = f.Time }},
		{Problem, "nginx expires in", func(f *fixture) { f.cert.NotAfter = f.Time.Add(time.Hour) }},
		{Problem, "is not in use", func(f *fixture) { f.cert.Observed = observed.NotInUse }},
		{Problem, "its service has failed", func(f *fixture) { f.cert.Observed = observed.Failed }},
		{Warning, "lacks web.test", func(f *fixture) { f.cert.Installed.Names = nil }},
		{Warning, "will lose old.test", func(f *fixture) { f.cert.Installed.Names = []string{"web.test", "old.test"} }},
		{Warning, "but the lifetime in", func(f *fixture) { f.cert.Installed.Lifetime = 7 * day }},
		{Problem, "failed renewal", func(f *fixture) { f.raise("renewal", "info") }},
		{Problem, "A local check", func(f *fixture) { f.raise("setup", "warning") }},
		{Problem, "critical alarm served", func(f *fixture) { f.raise("served", "critical") }},
		{Warning, "the alarm clock", func(f *fixture) { f.raise("clock", "warning") }},
		{Problem, "No check-in for", func(f *fixture) { f.Time = f.Time.Add(31 * time.Minute) }},
		{NotChecked, "has lost the time", func(f *fixture) { f.web.LastSeen, f.web.AKName = time.Time{}, "00" }},
		{Problem, "no KV mount", func(f *fixture) { f.KV = openbao.KVMissing }},
		{Problem, "has version 1", func(f *fixture) { f.KV = openbao.KVVersion1 }},
		{Problem, "was deleted", func(f *fixture) {
			for path := range f.Secrets.Value {
				f.Secrets.Value[path] = openbao.SecretState{IsDeleted: true}
			}
		}},
		{Problem, "has no value", func(f *fixture) { f.Secrets.Value = nil }},
		{Problem, "cannot use the secret", func(f *fixture) { f.web.Report.Secrets[0].State = report.SecretFailed }},
		{Problem, "has the only copy", func(f *fixture) { f.web.Report.Secrets[0].OnlyCopyOf = report.OwnSecret }},
		{Warning, "has not fetched", func(f *fixture) { f.web.Report.Secrets[0].State = report.SecretAbsent }},
		{Warning, "does not fetch", func(f *fixture) { f.web.Report.Secrets = nil }},
		{Problem, "Keylime state failing", func(f *fixture) {
			f.web.Keylime = &keylimestatus.Attestation{State: keylimestate.Failing, Detail: "a violation"}
		}},
		{Problem, "Cannot tell whether Keylime", func(f *fixture) {
			f.web.Keylime, f.Keylime.Poll.Stale = &keylimestatus.Attestation{Detail: "no poll"}, true
		}},
		{Warning, "every 40 seconds, although its quote_interval is 2", func(f *fixture) {
			f.Keylime.Poll.Lag = &keylimestate.Lag{Measured: 40, QuoteInterval: 2}
		}},
		{Warning, "An unknown machine", func(f *fixture) { f.Keylime.Unknown = make([]keylimestate.Machine, 1) }},
		{Warning, "A changed binary", func(f *fixture) { f.Cluster.Plugin.Findings = []audit.Finding{{Text: "a changed binary"}} }},
		{Warning, "of the raft members", func(f *fixture) { f.Cluster.Members.Value = []string{"a"} }},
		{Warning, "Auto-unseal on this machine", func(f *fixture) { f.Cluster.AutoUnsealErr = io.EOF }},
	} {
		f := newFixture(t)
		tc.inject(f)
		r := Assess(f.Snapshot, f.file)
		matches := func(line string) bool {
			return strings.HasPrefix(line, string(tc.level)) && strings.Contains(line, tc.text)
		}
		if r.OK || !slices.ContainsFunc(describe(r), matches) {
			t.Errorf("want %s %q, got %q", tc.level, tc.text, describe(r))
		}
	}
}

func makeUnreadable[T any](s *snapshot.Section[T]) { *s = snapshot.Section[T]{Err: io.EOF} }

func makeEntryUnreadable[T any](m *map[string]snapshot.Section[T], key string) {
	*m = map[string]snapshot.Section[T]{key: {Err: io.EOF}}
}

func TestUnreadableSectionIsNeitherHealthyNorBroken(t *testing.T) {
	for i, inject := range []func(*fixture){
		func(f *fixture) { makeUnreadable(&f.Fleet) },
		func(f *fixture) { makeUnreadable(&f.Config) },
		func(f *fixture) { makeUnreadable(&f.HostPolicies) },
		func(f *fixture) { makeUnreadable(&f.RolePolicies) },
		func(f *fixture) { makeUnreadable(&f.DisabledIdentities) },
		func(f *fixture) { makeUnreadable(&f.Secrets) },
		func(f *fixture) { makeEntryUnreadable(&f.LoginRoles, "omen") },
		func(f *fixture) { makeEntryUnreadable(&f.Issuers, "pki_int") },
		func(f *fixture) { makeEntryUnreadable(&f.IssuerSettings, "pki_int") },
		func(f *fixture) { makeEntryUnreadable(&f.CRLs, f.signer.Path()) },
	} {
		f := newFixture(t)
		inject(f)
		if r := Assess(f.Snapshot, f.file); r.OK || r.Healthy != 0 || len(r.Findings) != 1 || r.Findings[0].Level != NotChecked {
			t.Errorf("section %d: %q", i, describe(r))
		}
	}
}

func TestOnlyFailedBackupIsOfferedAgain(t *testing.T) {
	for unit, want := range map[string]bool{jobs.BackupUnit: true, "omen-auto-unseal.service": false} {
		f := newFixture(t)
		f.Jobs.Value = []string{unit}
		r := Assess(f.Snapshot, f.file)
		if len(r.Findings) != 1 {
			t.Fatalf("%s: %q", unit, describe(r))
		}
		if hint := r.Findings[0].Hint; strings.Contains(hint, "systemctl start "+unit) != want {
			t.Errorf("%s has the hint %q", unit, hint)
		}
	}
}
