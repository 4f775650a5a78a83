// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/operator/rollout"
	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

// testRollout applies a fleet file and records the result of each host.
type testRollout struct {
	rollout.Rollout
	bao     *openbao.Client
	lockTTL time.Duration
	results map[string]*rollout.Result
}

func newTestRollout(t *testing.T, bao *openbao.Client, address, hosts string) *testRollout {
	t.Helper()
	f, err := fleet.Parse("fleet.toml", []byte(fmt.Sprintf("server = %q\n%s", address, hosts)))
	must.OK(t, err)
	r := &testRollout{bao: bao, results: map[string]*rollout.Result{}}
	r.Rollout = rollout.Rollout{Fleet: f, Options: planner.Options{NoSSH: true}, OnResult: func(result *rollout.Result) { r.results[result.Host] = result }}
	// The client uses a fault-injecting proxy. An injected failure leaves the lock held, so make it
	// expire quickly.
	if bao.Address != address {
		r.lockTTL = time.Second
	}
	return r
}

func (r *testRollout) apply(ctx context.Context) error {
	p, _ := rollout.NewPlan(r.bao.WithContext(ctx), r.Rollout)
	p.LockTTL = r.lockTTL
	return p.Execute()
}

func (r *testRollout) diff(t *testing.T) *planner.Diff {
	t.Helper()
	p, diff := rollout.NewPlan(r.bao, r.Rollout)
	must.OK(t, p.Err())
	return diff
}

func (r *testRollout) remainingChanges(t *testing.T) int { return len(r.diff(t).Changes()) }

// connectViaProxy returns a client that reaches OpenBao through a fault-injecting proxy.
func connectViaProxy(t *testing.T, f *fleettest.Fleet) (*openbao.Client, *baotest.Proxy) {
	t.Helper()
	l := f.StartProxy()
	t.Setenv("BAO_ADDR", l.Address)
	return connect(t), l
}

func testTPMID(digit int) string { return fmt.Sprintf("sha256-%064x", digit) }

func threeHostsTOML(a, b, c string) string {
	return fmt.Sprintf("[host.a]\ntpm=%q\nnginx=[%s]\n[host.b]\ntpm=%q\nnginx=[%s]\n[host.c]\ntpm=%q\nnginx=[%s]\n", testTPMID(1), a, testTPMID(2), b, testTPMID(3), c)
}

// If OpenBao denies one write, the other hosts must still be applied, and the result must list the
// skipped changes.
func TestApplyContinuesAfterDeniedWrite(t *testing.T) {
	f := testServer.NewFleet(t)
	f.StoreJoinDocument()
	address := os.Getenv("BAO_ADDR")
	bao, faultProxy := connectViaProxy(t, f)
	faultProxy.DenyWrites("/sys/policies/acl/omen-host-b")
	r := newTestRollout(t, bao, address, threeHostsTOML(`"x.test"`, `"y.test"`, `"z.test"`))
	// Use the default TTL. The connection stays up, and a busy machine could fail to renew a short
	// lock in time.
	r.lockTTL = 0
	err := r.apply(t.Context())
	var rolloutErr *rollout.Error
	if !errors.As(err, &rolloutErr) || !openbao.IsDenied(err) || rolloutErr.Total != 3 || len(rolloutErr.Errors) != 1 {
		t.Fatalf("%v", err)
	}
	b := r.results["b"]
	if want := []string{"write sys/policies/acl/omen-host-b", "write auth/tpm/host/b"}; b.Host != "b" || !slices.Equal(b.SkippedChanges, want) {
		t.Errorf("%s: left %q", b.Host, b.SkippedChanges)
	}
	if hosts := f.List(fleettest.AuthPath + "/host"); !slices.Equal(hosts, []string{"a", "c"}) {
		t.Errorf("enrolled hosts: %v", hosts)
	}
	faultProxy.DenyWrites("")
	must.OK(t, r.apply(t.Context()))
	if n := r.remainingChanges(t); n > 0 {
		t.Errorf("%d changes are left", n)
	}
}

// When two operators plan concurrently, the second plan fails with an error that names the first
// operator's change. After the second operator retries, the changes of both are in place.
func TestApplyRejectsStalePlan(t *testing.T) {
	f := testServer.NewFleet(t)
	f.StoreJoinDocument()
	bao := connect(t)
	address := os.Getenv("BAO_ADDR")
	rolloutA := newTestRollout(t, bao, address, "[host.a]\ntpm=\""+testTPMID(1)+"\"\nnginx=[\"a.test\"]\n")
	rolloutB := newTestRollout(t, bao, address, "[host.b]\ntpm=\""+testTPMID(2)+"\"\nnginx=[\"b.test\"]\n")
	first, _ := rollout.NewPlan(bao, rolloutA.Rollout)
	second, _ := rollout.NewPlan(bao, rolloutB.Rollout)
	must.OK(t, first.Execute())
	if err := second.Execute(); err == nil || !strings.Contains(err.Error(), "changed the fleet at") {
		t.Errorf("stale plan: %v", err)
	}
	if hosts := f.List(fleettest.AuthPath + "/host"); !slices.Equal(hosts, []string{"a"}) {
		t.Errorf("enrolled hosts: %v", hosts)
	}
	must.OK(t, rolloutB.apply(t.Context()))
	if rolloutA.remainingChanges(t) > 0 || rolloutB.remainingChanges(t) > 0 {
		t.Error("the changes of one operator were lost")
	}
	f.Patch(fleettest.PKIPath+"/roles/a.nginx", map[string]any{"ttl": "1h"})
	third, _ := rollout.NewPlan(bao, rolloutA.Rollout)
	f.Patch(fleettest.PKIPath+"/roles/a.nginx", map[string]any{"client_flag": true})
	if err := third.Execute(); err == nil || !strings.Contains(err.Error(), "was changed after the plan was made") {
		t.Errorf("after a change with the bao CLI: %v", err)
	}
}

// fakeRunner is an AgentRunner for machines with software TPMs, which join immediately.
type fakeRunner struct {
	machines       map[string]*fleettest.Host
	disconnectHost string // host whose connection drops right after its login
	unreachable    bool   // whether SSH connections fail
	joinArgs       []string
	sshUser        string // user name in the SSH configuration
}

func (*fakeRunner) JoinedDocument(context.Context, *fleet.Host) ([]byte, error) { return nil, nil }

func (r *fakeRunner) Identify(_ context.Context, h *fleet.Host) (*remote.Identity, error) {
	if r.unreachable {
		return nil, fmt.Errorf("no route: %w", remote.ErrManualJoin)
	}
	return &remote.Identity{TPM: r.machines[h.Name].ID}, nil
}

func (*fakeRunner) SetEKCertificate(context.Context, *fleet.Host, []byte) error {
	return errors.New("these machines have EK certificates")
}

func (r *fakeRunner) Join(_ context.Context, h *fleet.Host, _ []string) ([]remote.InstalledCertificate, bool, error) {
	m := r.machines[h.Name]
	if h.Name == r.disconnectHost {
		m.Login()
		return nil, false, errors.New("connection lost")
	}
	r.joinArgs = h.JoinArgs()
	m.Renew(fleettest.PKIPath, h.Name+".nginx", h.Programs[0].Names...)
	return []remote.InstalledCertificate{{Certificate: "nginx", CommonName: h.Programs[0].Names[0], NotAfter: time.Now().Add(h.TTL)}}, false, nil
}

func (*fakeRunner) Upgrade(context.Context, *fleet.Host, bool) (string, error) { return "", nil }

func (*fakeRunner) Report(context.Context, *fleet.Host) error { return nil }

// A host counts as joined only when its join has completed, not as soon as its record exists.
func TestApplyJoinsHostsOverSSH(t *testing.T) {
	f := testServer.NewFleet(t)
	f.StoreJoinDocument()
	f.Write(fleettest.AuthPath+"/role/"+fleettest.AuthRole, map[string]any{"secure_boot": "monitor"})
	s := &fakeRunner{machines: map[string]*fleettest.Host{"web3": f.NewHost("web3"), "web4": f.NewHost("web4")}, disconnectHost: "web4"}
	r := newTestRollout(t, connect(t), os.Getenv("BAO_ADDR"), "[defaults]\nboot=\"enforce\"\n[host.web3]\nnginx=[\"web3.test\"]\n[host.web4]\nnginx=[\"web4.test\"]\n")
	r.Options.NoSSH = false
	r.Runner = s
	var rolloutErr *rollout.Error
	if err := r.apply(t.Context()); !errors.As(err, &rolloutErr) || len(rolloutErr.Errors) != 1 || r.results["web4"].Err == nil {
		t.Fatalf("with a lost connection: %v", err)
	}
	if web3 := r.results["web3"]; web3.TPM != s.machines["web3"].ID || len(web3.Served) != 1 {
		t.Errorf("%+v", web3)
	}
	diff := r.diff(t)
	if len(diff.Hosts) != 1 || !strings.HasPrefix(diff.Hosts[0].String(), "finish joining over SSH (root@web4)") {
		t.Errorf("left to do: %v", diff.Hosts)
	}
	s.disconnectHost = ""
	originalWeb4 := s.machines["web4"]
	s.machines["web4"] = f.NewHost("web4")
	if err := r.apply(t.Context()); !errors.As(err, &rolloutErr) || !strings.Contains(rolloutErr.Errors[0].Error(), "is enrolled with a different one") {
		t.Errorf("another machine at the same address: %v", err)
	}
	s.machines["web4"] = s.machines["web3"]
	if err := r.apply(t.Context()); !errors.As(err, &rolloutErr) || !strings.Contains(rolloutErr.Errors[0].Error(), "has the same TPM as host web3") {
		t.Errorf("another host at the same address: %v", err)
	}
	s.machines["web4"] = originalWeb4
	must.OK(t, r.apply(t.Context()))
	diff = r.diff(t)
	if !diff.Empty() || len(diff.Warnings) > 0 {
		t.Errorf("left to do: %v %v", diff.Hosts, diff.Warnings)
	}
}

// A boot state with empty PCRs must not be enforced, because every other unmeasured boot would
// match it.
func TestApplyDoesNotEnforceUnmeasuredBoot(t *testing.T) {
	f := testServer.NewFleet(t)
	f.StoreJoinDocument()
	f.Write(fleettest.AuthPath+"/role/"+fleettest.AuthRole, map[string]any{"secure_boot": "monitor"})
	web := f.NewHost("web")
	web.ClearPCRs()
	r := newTestRollout(t, connect(t), os.Getenv("BAO_ADDR"), "[host.web]\nboot=\"enforce\"\nnginx=[\"web.test\"]\n")
	r.Options.NoSSH = false
	r.Runner = &fakeRunner{machines: map[string]*fleettest.Host{"web": web}}
	var rolloutErr *rollout.Error
	if err := r.apply(t.Context()); !errors.As(err, &rolloutErr) || !strings.Contains(rolloutErr.Errors[0].Error(), "cannot be enforced: nothing was measured") {
		t.Errorf("%v, %v", err, r.results)
	}
	diff := r.diff(t)
	if !slices.ContainsFunc(diff.Drifts, func(d *planner.Drift) bool {
		return d.Differs && strings.Contains(d.Problem, "is not enforced: nothing was measured")
	}) {
		t.Errorf("drifts: %v", diff.Drifts)
	}
}

// When a program is added to a joined host, the host joins again over SSH. If SSH fails, the result
// lists the arguments for a manual join.
func TestApplyRejoinsHostForNewProgram(t *testing.T) {
	f := testServer.NewFleet(t)
	f.StoreJoinDocument()
	s := &fakeRunner{machines: map[string]*fleettest.Host{"web3": f.NewHost("web3")}}
	file := "[host.web3]\nnginx=[\"web3.test\"]\n"
	applyWith := func(extraTOML string) *testRollout {
		file += extraTOML
		r := newTestRollout(t, connect(t), os.Getenv("BAO_ADDR"), file)
		r.Options.NoSSH = false
		r.Runner = s
		must.OK(t, r.apply(t.Context()))
		if remaining := r.remainingChanges(t); remaining > 0 {
			t.Errorf("%d changes are left", remaining)
		}
		return r
	}
	applyWith("")
	if r := applyWith("shop=[\"shop.test\"]\n"); !slices.Equal(s.joinArgs, []string{"nginx", "shop"}) || len(r.results["web3"].Served) != 1 {
		t.Errorf("joined for %v: %+v", s.joinArgs, r.results["web3"])
	}
	s.unreachable = true
	if r := applyWith("wiki=[\"wiki.test\"]\n"); !slices.Equal(r.results["web3"].ManualJoinArgs, []string{"nginx", "shop", "wiki"}) {
		t.Errorf("without ssh: %+v", r.results["web3"])
	}
	s.joinArgs = nil
	applyWith("ttl=\"12h\"\n")
	if s.joinArgs != nil {
		t.Error("the host joined again although no program was added")
	}
}

// If two hosts in the fleet file are the same machine, one of them fails with an error that names
// the owner of the TPM.
func TestApplyRejectsTwoHostsWithSameTPM(t *testing.T) {
	f := testServer.NewFleet(t)
	f.StoreJoinDocument()
	web3 := f.NewHost("web3")
	r := newTestRollout(t, connect(t), os.Getenv("BAO_ADDR"), "[host.web3]\nnginx=[\"web3.test\"]\n[host.web4]\nssh=\"web3\"\nnginx=[\"web4.test\"]\n")
	r.Options.NoSSH = false
	r.Runner = &fakeRunner{machines: map[string]*fleettest.Host{"web3": web3, "web4": web3}}
	var rolloutErr *rollout.Error
	if err := r.apply(t.Context()); !errors.As(err, &rolloutErr) || len(rolloutErr.Errors) != 1 || !strings.Contains(rolloutErr.Errors[0].Error(), "belongs to host web") {
		t.Errorf("%v, %v", err, r.results)
	}
}

func (r *fakeRunner) User(context.Context, string) string { return cmp.Or(r.sshUser, "root") }

// The user from the SSH configuration applies only if the fleet file does not name a user.
func TestApplyDefaultsToSSHConfigUser(t *testing.T) {
	f, bao := newTestFleet(t)
	f.StoreJoinDocument()
	r := newTestRollout(t, bao, bao.Address, "[host.a]\nssh=\"a:22\"\n[host.b]\nssh_user=\"root\"\n[host.c]\nssh=\"eve@c\"\n")
	r.Options.NoSSH = false
	r.Runner = &fakeRunner{sshUser: "ada"}
	for i, want := range []string{"ada@a:22", "root@b", "eve@c"} {
		displayed := r.diff(t).Hosts[i].SSH
		used := r.Fleet.Hosts[i].SSH.String()
		if displayed != want || used != want {
			t.Errorf("%s and %s, want %s", displayed, used, want)
		}
	}
}

func (*fakeRunner) StartAgent(context.Context, *fleet.Host) (bool, error) { return false, nil }

func (*fakeRunner) Disconnect(context.Context, *fleet.Host) {}

func (r *fakeRunner) EnsureLoginKey(ctx context.Context, h *fleet.Host, _ loginkey.Public) (*remote.Identity, error) {
	identity, err := r.Identify(ctx, h)
	if err != nil {
		return nil, err
	}
	identity.LoginKey = loginkey.PublicOf(r.machines[h.Name].TPM.LoginKey)
	return identity, nil
}

func (*fakeRunner) IsAgentStopped(context.Context, *fleet.Host) (bool, error) { return false, nil }
