// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
	"funlab.casa/omen/internal/util/x509util"
	"funlab.casa/omen/issuer"
)

// A gateway is a host with the certificate "gw", whose sealed key was lost at a boot with another PCR 7.
type gateway struct {
	*Agent
	t    *testing.T
	keys *keyFixture
}

func newGateway(t *testing.T, profile string) *gateway {
	t.Helper()
	a, root := newAgentWithTenant(t)
	must.OK(t, os.Mkdir(filepath.Join(root, "run"), 0o755))
	g := &gateway{a, t, newKeyFixture(t)}
	a.tpm = g.keys.tpm
	a.config = must.Get(config.ParseDraft("/nowhere/agent.toml", []byte(`[[certificate]]
name = "gw"
profile = "`+profile+`"
files = { directory = "/etc/gw", owner = "root", combined = "gw.pem" }
`)))(t)
	a.config.Seal = g.keys.config.Seal
	cert := &a.config.Certificates[0]
	cert.ForUsage = config.UsageClient // as in the certificates of issueCertForKey
	cert.TTL.Duration = time.Hour
	cert.Service = config.Service{Action: config.ActionNone}
	g.renew()
	g.reboot()
	must.OK(t, g.keys.sim.Extend(7, tpm2.TPMAlgSHA256, make([]byte, 32)))
	return g
}

// renew installs a real certificate with a sealed key.
func (g *gateway) renew() {
	r := g.newSignedRenewal(g.t)
	order := r.orders[0]
	order.mode = issuer.ModeSealed
	must.Get(g.keys.obtainKeys(g.t, r.orders, nil))(g.t)
	order.issued = issueCertForKey(g.t, order.key.SPKI())
	r.recordResult(g.t.Context(), must.Get(r.deploy(g.t.Context()))(g.t), nil)
}

func (g *gateway) reboot() {
	must.OK(g.t, os.RemoveAll(filepath.Join(g.root(), install.DefaultRunDir)))
}

// failRenewal does what the daemon does after a renewal that has failed with err.
func (g *gateway) failRenewal(err error) {
	g.newRenewal().recordResult(g.t.Context(), nil, err)
	g.StartWithThrowaways(g.t.Context(), err)
}

func (g *gateway) file(name string) string { return filepath.Join(g.root(), "etc/gw", name) }

func baoFailure(kind bao.Kind, status int) error {
	return step.Wrap(StepChallenge, "", &bao.Error{Op: "challenge", Kind: kind, Status: status})
}

func unreachable() error { return baoFailure(bao.KindUnreachable, 0) }

func TestThrowawayIsOnlyForLostKeyOfUnreachableGateway(t *testing.T) {
	refusal := newLoginRejection("login", attest.RuleBootPolicy)
	for name, tc := range map[string]struct {
		profile string
		before  func(*gateway)
		err     error
		want    bool
	}{
		"unbound":               {"unbound", nil, unreachable(), true},
		"bind":                  {"bind", nil, unreachable(), true},
		"haproxy":               {"haproxy", nil, unreachable(), true},
		"nginx":                 {"nginx", nil, unreachable(), true},
		"another profile":       {"postfix", nil, unreachable(), false},
		"proxy without backend": {"nginx", nil, baoFailure(bao.KindServerError, http.StatusBadGateway), true},
		"sealed OpenBao":        {"nginx", nil, baoFailure(bao.KindSealed, http.StatusServiceUnavailable), false},
		"untrusted server":      {"nginx", nil, baoFailure(bao.KindUnknownCA, 0), false},
		"refusal":               {"nginx", nil, refusal, false},
		"earlier refusal": {"nginx", func(g *gateway) {
			g.failRenewal(refusal)
			g.failRenewal(unreachable())
		}, unreachable(), false},
		"refused check-in": {"nginx", func(g *gateway) { g.recordCheckIn(g.t.Context(), refusal) }, unreachable(), false},
		"login after a refusal": {"nginx", func(g *gateway) {
			g.recordCheckIn(g.t.Context(), refusal)
			g.recordCheckIn(g.t.Context(), nil)
		}, unreachable(), true},
		"restriction": {"nginx", func(g *gateway) { g.saveRestriction("violation") }, unreachable(), false},
		"late TPM":    {"nginx", func(g *gateway) { g.tpm.Device = "unix:" + g.file("no-tpm") }, unreachable(), false},
		"key that unseals": {"nginx", func(g *gateway) {
			g.renew()
			g.reboot()
		}, unreachable(), false},
	} {
		t.Run(name, func(t *testing.T) {
			g := newGateway(t, tc.profile)
			if tc.before != nil {
				tc.before(g)
			}
			g.failRenewal(tc.err)
			if got := g.State().HasThrowaway(); got != tc.want {
				t.Errorf("has a throwaway: %t", got)
			}
		})
	}
}

func TestThrowawayDependsOnUnit(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	systemd := systemdtest.Start(t)
	for _, tc := range []struct {
		state, unit, unitOfLostSecret string
		want                          bool
		wantCalls                     string
	}{
		{"inactive", "nginx.service", "other.service", true, ""},
		{"failed", "nginx.service", "other.service", true, "RestartUnit"},
		{"failed", "nginx.service", "nginx.service", false, ""},
		{"failed", "nginx.service", "", false, ""},
		{"failed", "", "other.service", false, ""},
		{"active", "nginx.service", "other.service", false, ""},
	} {
		g := newGateway(t, "nginx")
		g.config.Certificates[0].Service.Unit = tc.unit
		g.config.Secrets = []config.Secret{{Name: "passwords", Service: config.SecretService{Unit: tc.unitOfLostSecret}}}
		systemd.SetUnit("nginx.service", systemdtest.Properties{"ActiveState": tc.state, "UnitFileState": "enabled"})
		g.failRenewal(unreachable())
		if got, calls := g.State().HasThrowaway(), systemd.TakeCalls(); got != tc.want || calls != tc.wantCalls {
			t.Errorf("%+v: has a throwaway: %t; systemd received %q", tc, got, calls)
		}
	}
}

func TestThrowawayIsCriticalUntilRenewalAndNeverReturns(t *testing.T) {
	g := newGateway(t, "nginx")
	caFile := must.Get(os.ReadFile(g.file("ca.crt")))(t)
	g.failRenewal(unreachable())
	serial := g.State().Certificates[0].Serial
	g.reboot()
	g.failRenewal(unreachable())

	must.Get(tls.LoadX509KeyPair(g.file("gw.crt"), g.file("gw.key")))(t)
	must.Get(tls.LoadX509KeyPair(g.file("gw.pem"), g.file("gw.pem")))(t)
	if !bytes.Equal(must.Get(os.ReadFile(g.file("ca.crt")))(t), caFile) {
		t.Error("the throwaway has changed ca.crt")
	}
	s := wantDue(t, g.Agent, causeDamaged, "gw")
	isKeyAlarm := func(a Alarm) bool { return a.Kind == AlarmKey && a.Level == alarm.Critical }
	if !slices.ContainsFunc(s.Alarms, isKeyAlarm) || !s.Usable(s.Time) || s.Certificates[0].Serial != serial {
		t.Errorf("usable: %t; %+v", s.Usable(s.Time), s.Status)
	}

	g.renew()
	if s := g.State(); s.HasThrowaway() || s.Level == alarm.Critical {
		t.Errorf("after the renewal: %+v", s.Alarms)
	}
	if _, err := g.Rollback(t.Context(), "gw"); !errors.Is(err, install.ErrNoUsablePrevious) || g.State().HasThrowaway() {
		t.Errorf("rollback: %v", err)
	}
}

func TestThrowawayInUseKeepsHostCritical(t *testing.T) {
	cert, _, err := x509util.NewThrowaway(new(x509.Certificate))
	must.OK(t, err)
	s := &State{Status: new(Status)}
	wrongLeaf := &probe.WrongLeafError{Served: probe.Serial(cert), Installed: "02"}
	s.assessService(new(Certificate), serviceFacts{probe: &install.Finding{Err: wrongLeaf}, settling: true})
	if s.Level != alarm.Critical {
		t.Errorf("got the level %s", s.Level)
	}
}

// An operator may undo the change to the boot while OpenBao is still unreachable.
func TestUnsealReplacesThrowawayInEarlierBootState(t *testing.T) {
	g := newGateway(t, "nginx")
	serial := g.State().Certificates[0].Serial
	g.failRenewal(unreachable())
	if _, err := g.Unseal(t.Context()); err == nil || !g.State().HasThrowaway() {
		t.Fatalf("in the changed boot state: %v", err)
	}
	g.reboot()
	must.OK(t, g.keys.sim.Reboot())
	if names := must.Get(g.Unseal(t.Context()))(t); !slices.Equal(names, []string{"gw"}) {
		t.Errorf("unsealed %v", names)
	}
	keyFile := filepath.Join(g.root(), must.Get(os.Readlink(g.file("gw.key")))(t))
	must.Get(tls.LoadX509KeyPair(g.file("gw.crt"), keyFile))(t)
	if s := g.State(); s.Certificates[0].Serial != serial || s.Interrupted || len(s.Damage) > 0 {
		t.Errorf("%+v", s.Status)
	}
}

func TestOpenBaoProfileDoesNotSealItsKey(t *testing.T) {
	if key := newProfileConfig(t, "/nowhere/agent.toml", "openbao", "").Certificates[0].Key; key != string(issuer.ModeFile) {
		t.Errorf("key = %q", key)
	}
}

func TestThrowawayIgnoresSecretThatHasItsFiles(t *testing.T) {
	s := &State{Status: &Status{Secrets: []secrets.Status{{Name: "passwords", Keys: []string{"htpasswd"}}}}}
	if !s.mayUseThrowaway(Certificate{Profile: "nginx", Key: KeyStatus{NotUnsealed: true}, Config: new(config.Certificate)}) {
		t.Error("a secret that is not lost prevents the throwaway")
	}
}

// The file that cannot be read may record that OpenBao has refused the host.
func TestThrowawayNeedsReadableStatus(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	g := newGateway(t, "nginx")
	g.recordCheckIn(t.Context(), newLoginRejection("login", attest.RuleBootPolicy))
	restore := nstest.FailReads(t, filepath.Join(g.tpm.StateDir, stateFileName))
	g.failRenewal(unreachable())
	restore()
	if g.State().HasThrowaway() {
		t.Error("has a throwaway")
	}
}
