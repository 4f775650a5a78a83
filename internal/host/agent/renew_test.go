// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/issuer"
)

func TestRenewRejectsBadInputBeforeLogin(t *testing.T) {
	root := t.TempDir()
	a := newTestAgent(&config.Config{Certificates: []config.Certificate{tenantCert(root + "/absent.pem")}}, &install.Installer{Root: root}, root+"/state")
	for name, want := range map[string]string{"mail": "has no certificate", "trust": "has no certificate", "tenant": "absent.pem"} {
		if _, err := a.Renew(t.Context(), []Reason{{CauseCommand, name}}); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got the error %v, want %q", name, err, want)
		}
	}
}

func TestResponseForOtherKeyIsRejected(t *testing.T) {
	a, _ := newAgentWithThreeSets(t)
	web := a.certificate("web")
	web.CommonName = "web.test"
	web.Path = "pki"
	web.Anchor = filepath.Join(a.root(), "root.pem")
	other := issueCertForKey(t, newSPKI(t))
	writeFileWithParents(t, web.Anchor, string(other.CAPEM))
	must.OK(t, a.loadTrust())
	r := a.newSignedRenewal(t, "web")
	r.session = a.connectTo(t, func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, map[string]any{"data": map[string]any{"certificate": string(other.ChainPEM), "issuing_ca": string(other.CAPEM), "ca_chain": []string{string(other.CAPEM)}}})
	})
	if err := r.signCertificates(t.Context()); !errors.As(err, new(*issuer.VerificationError)) {
		t.Errorf("got the error %v", err)
	}
}

func TestMissingNamesBlockSetOnlyIfFilesAreUnusable(t *testing.T) {
	a, root := newAgentWithTenant(t)
	wantOrders := func(want int) {
		t.Helper()
		set := a.sets()[0]
		r := a.newRenewalWithOrders(&order{cert: set.certs[0], set: set, dropErr: errNoNames}, &order{cert: &config.Certificate{Name: "verifier"}, set: set})
		if err := r.dropUnsignedOrders(t.Context()); len(r.orders) != want || err == nil {
			t.Errorf("%d orders are left, want %d: %v", len(r.orders), want, err)
		}
	}
	wantOrders(1)
	dir := filepath.Join(root, install.DefaultStateDir, "keylime")
	writeFileWithParents(t, dir+"/current/tenant.crt", "damaged")
	wantOrders(0)
	makeUnreadable(t, dir)
	wantOrders(0)
}

func TestDaemonPostponesSecretReloadAfterFailedRenewal(t *testing.T) {
	f := newSecretsFixture(t, "/dev/shm")
	marker := f.root() + "/reloaded"
	f.mustFetch("value")
	f.config.Secrets[0].Service = config.SecretService{Action: config.ActionReload, Reload: []string{"/bin/mkdir", marker}}
	for _, tc := range []struct {
		isDaemon   bool
		renewErr   error
		wantReload bool
	}{{true, nil, true}, {true, io.EOF, false}, {false, io.EOF, true}} {
		must.OK(t, os.RemoveAll(marker))
		writeFileWithParents(t, f.file(".wifi.json"), `{"untold": 1}`)
		f.IsDaemon = tc.isDaemon
		released := false
		f.OnSwitch(func() { released = true })
		f.newRenewal().finishSecrets(t.Context(), nil, tc.renewErr)
		if fileExists(marker) != tc.wantReload || released != (tc.renewErr == nil) {
			t.Errorf("%+v: reloaded: %t; services released: %t", tc, fileExists(marker), released)
		}
	}
}

func TestRenewalRemovesSecretsOfDisabledHostOrOldConfig(t *testing.T) {
	f := newSecretsFixture(t, "/dev/shm")
	disabled := string(attest.RuleHostDisabled)
	f.mustFetch("value")
	f.server.mu.Lock()
	f.server.loginScript = []string{disabled, disabled}
	f.server.mu.Unlock()
	if _, err := f.Renew(t.Context(), nil); !IsRejected(err) {
		t.Errorf("got the error %v", err)
	}
	f.wantValue("disabled", "")

	f.mustFetch("value")
	f.config.Secrets = nil
	must.Get(f.Renew(t.Context(), nil))(t)
	f.wantValue("unconfigured", "")
}

func TestConfigIsKeptOnlyAfterSuccessfulRenewal(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	nstest.Mount(t, "tmpfs", "/etc", "tmpfs", 0, "mode=0755")
	for name, tc := range map[string]struct {
		path, text string
		want       bool
	}{
		"success":    {config.DefaultPath, "# nothing to renew\n", true},
		"failure":    {config.DefaultPath, "[[secret]]\nname = \"wifi\"\n", false},
		"other file": {config.DefaultPath + ".other", "# nothing to renew\n", false},
	} {
		root := t.TempDir()
		writeFileWithParents(t, tc.path, tc.text)
		a := newTestAgent(must.Get(config.Read(tc.path))(t), &install.Installer{Root: root}, root+install.DefaultStateDir+"/state")
		a.KeepConfig() // has no effect before the first renewal
		_, err := a.Renew(t.Context(), nil)
		if got := fileExists(root + config.LastValidPath); got != tc.want {
			t.Errorf("%s: the copy exists: %t, %v", name, got, err)
		}
	}
}

func TestKeylimeIsStartedOnlyWithAttestationSettings(t *testing.T) {
	for _, tc := range []struct {
		profile, registrar string
		want               bool
	}{{keylime.Agent, "registrar.example.test", true}, {keylime.Agent, "", false}, {config.General, "registrar.example.test", false}} {
		a := newAgentWithStateDir(t.TempDir())
		a.config.Certificates = []config.Certificate{{Name: "agent", Profile: tc.profile}}
		a.config.Keylime.Registrar = tc.registrar
		a.installer = &install.Installer{Root: t.TempDir(), Attestation: a.config.Keylime.Attestation()}
		err := a.PrepareKeylime(t.Context())
		if a.installer.StartAttestation != tc.want {
			t.Errorf("%+v: got the opposite, and the error %v", tc, err)
		}
	}
}

func TestServicesMayStartOnlyWithUsableCertificates(t *testing.T) {
	now := time.Now()
	for name, change := range map[string]func(*Certificate){
		"usable":        func(*Certificate) {},
		"not installed": func(c *Certificate) { c.Serial = "" },
		"sealed":        func(c *Certificate) { c.Key.NotUnsealed = true },
		"not valid yet": func(c *Certificate) { c.NotBefore = now.Add(time.Second) },
		"expired":       func(c *Certificate) { c.NotAfter = now.Add(-time.Second) },
	} {
		s := Status{Certificates: []Certificate{{Serial: "01", NotBefore: now, NotAfter: now}}}
		change(&s.Certificates[0])
		if got := s.Usable(now); got != (name == "usable") {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestRenewalLimitIsResetOnlyForResolvedCauses(t *testing.T) {
	for _, isResolved := range []bool{false, true} {
		h := history{lastRenewed: map[Reason]time.Time{{causeTrustChanged, "web"}: {}, {causeNewNames, "web"}: {}}}
		web := Certificate{Name: "web", Leaf: new(install.Inspected), trustChanged: !isResolved}
		want := 2
		if isResolved {
			web.Leaf.DNSNames = []string{"web.test"}
			want = 0
		}
		desired := desiredState{names: map[string]roleNames{"web": {DNS: []string{"web.test"}}}}
		h.forgetResolvedCauses(desired, &State{Status: &Status{Certificates: []Certificate{web}}})
		if len(h.lastRenewed) != want {
			t.Errorf("got the limits %v, want %d", h.lastRenewed, want)
		}
	}
}

func TestInstalledCertificateMayNotChangeDirectory(t *testing.T) {
	a, _ := newAgentWithInstalledSets(t)
	must.OK(t, a.CheckFolders())
	a.certificate("web").Files.Folder = "/etc/web/moved"
	if err := a.CheckFolders(); !errors.Is(err, install.ErrMoved) {
		t.Errorf("got the error %v", err)
	}
}
