// SPDX-License-Identifier: Apache-2.0

package admin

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
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/testutil/baotest"
	testfleet "funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

// run applies a file, and keeps the results.
type run struct {
	Rollout
	bao     *openbao.Client
	lease   time.Duration
	results map[string]*Result
}

func newRun(t *testing.T, bao *openbao.Client, address, hosts string) *run {
	t.Helper()
	f, err := fleet.Parse("fleet.toml", []byte(fmt.Sprintf("server = %q\n%s", address, hosts)))
	must.OK(t, err)
	r := &run{bao: bao, results: map[string]*Result{}}
	r.Rollout = Rollout{Fleet: f, Options: fleet.Options{NoSSH: true}, Report: func(result *Result) { r.results[result.Host] = result }}
	if bao.Address != address { // the line to it may break, and leave the lock behind
		r.lease = time.Second
	}
	return r
}

func (r *run) do(ctx context.Context) error {
	p, _ := Apply(r.bao.With(ctx), r.Rollout)
	p.lease = r.lease
	return p.Do()
}

func (r *run) diff(t *testing.T) *fleet.Diff {
	t.Helper()
	p, diff := Apply(r.bao, r.Rollout)
	must.OK(t, p.Err())
	return diff
}

func (r *run) left(t *testing.T) int { return len(r.diff(t).Changes()) }

// line is an OpenBao to which the way can break.
func line(t *testing.T, f *testfleet.Fleet) (*openbao.Client, *baotest.Line) {
	t.Helper()
	l := f.Line()
	t.Setenv("BAO_ADDR", l.Address)
	return connect(t), l
}

func tpm(digit int) string { return fmt.Sprintf("sha256-%064x", digit) }

func three(a, b, c string) string {
	return fmt.Sprintf("[host.a]\ntpm=%q\nnginx=[%s]\n[host.b]\ntpm=%q\nnginx=[%s]\n[host.c]\ntpm=%q\nnginx=[%s]\n", tpm(1), a, tpm(2), b, tpm(3), c)
}

// No permission for one write: the other hosts are done, and what is missing is told.
func TestForbidden(t *testing.T) {
	f := server.New(t)
	f.Ready()
	address := os.Getenv("BAO_ADDR")
	bao, way := line(t, f)
	way.Forbid("/sys/policies/acl/omen-host-b")
	r := newRun(t, bao, address, three(`"x.test"`, `"y.test"`, `"z.test"`))
	r.lease = 0 // the default: the connection stays up, and a busy machine can miss a short lease
	err := r.do(t.Context())
	var unfinished *Unfinished
	if !errors.As(err, &unfinished) || !openbao.Denied(err) || unfinished.All != 3 || len(unfinished.Errors) != 1 {
		t.Fatalf("%v", err)
	}
	b := r.results["b"]
	if want := []string{"write sys/policies/acl/omen-host-b", "write auth/tpm/host/b"}; b.Host != "b" || !slices.Equal(b.Left, want) {
		t.Errorf("%s: left %q", b.Host, b.Left)
	}
	if hosts := f.List(testfleet.Auth + "/host"); !slices.Equal(hosts, []string{"a", "c"}) {
		t.Errorf("enrolled are %v", hosts)
	}
	way.Forbid("")
	must.OK(t, r.do(t.Context()))
	if n := r.left(t); n > 0 {
		t.Errorf("%d changes are left", n)
	}
}

// Of two operators at once one goes on, and the other hears who and since when. Nothing of
// either is lost once both have been heard.
func TestTwoOperators(t *testing.T) {
	f := server.New(t)
	f.Ready()
	bao, address := connect(t), os.Getenv("BAO_ADDR")
	one := newRun(t, bao, address, "[host.a]\ntpm=\""+tpm(1)+"\"\nnginx=[\"a.test\"]\n")
	two := newRun(t, bao, address, "[host.b]\ntpm=\""+tpm(2)+"\"\nnginx=[\"b.test\"]\n")
	first, _ := Apply(bao, one.Rollout)
	second, _ := Apply(bao, two.Rollout)
	must.OK(t, first.Do())
	if err := second.Do(); err == nil || !strings.Contains(err.Error(), "changed the fleet at") {
		t.Errorf("by what it read before the other one: %v", err)
	}
	if hosts := f.List(testfleet.Auth + "/host"); !slices.Equal(hosts, []string{"a"}) {
		t.Errorf("enrolled are %v", hosts)
	}
	must.OK(t, two.do(t.Context()))
	if one.left(t) > 0 || two.left(t) > 0 {
		t.Error("one of them lost something")
	}
	f.Patch(testfleet.PKI+"/roles/a.nginx", map[string]any{"ttl": "1h"})
	third, _ := Apply(bao, one.Rollout)
	f.Patch(testfleet.PKI+"/roles/a.nginx", map[string]any{"client_flag": true})
	if err := third.Do(); err == nil || !strings.Contains(err.Error(), "was changed since the plan was made") {
		t.Errorf("after somebody used bao: %v", err)
	}
}

// shell is an ssh to machines with TPMs in software, which join at once.
type shell struct {
	machines map[string]*testfleet.Host
	gone     string // host that vanishes when it has logged in, and serves nothing yet
	away     bool   // nobody can log in to them
	joined   []string
	user     string // in the configuration of ssh
}

func (s *shell) Identify(_ context.Context, h *fleet.Host) (*remote.Identity, error) {
	if s.away {
		return nil, fmt.Errorf("no route: %w", remote.ErrByHand)
	}
	return &remote.Identity{TPM: s.machines[h.Name].ID}, nil
}

func (*shell) SetEKCertificate(context.Context, *fleet.Host, []byte) error {
	return errors.New("these machines have EK certificates")
}

func (s *shell) Join(_ context.Context, h *fleet.Host, _ []string) ([]remote.Served, bool, error) {
	m := s.machines[h.Name]
	if h.Name == s.gone {
		m.LogIn()
		return nil, false, errors.New("connection lost")
	}
	s.joined = h.Words()
	m.Renew(testfleet.PKI, h.Name+".nginx", h.Programs[0].Names...)
	return []remote.Served{{Certificate: "nginx", Name: h.Programs[0].Names[0], Until: time.Now().Add(h.TTL)}}, false, nil
}

func (*shell) Upgrade(context.Context, *fleet.Host, bool) (string, error) { return "", nil }

func (*shell) Report(context.Context, *fleet.Host) error { return nil }

// A host is done when it has logged in, not when its record is written.
func TestBySSH(t *testing.T) {
	f := server.New(t)
	f.Ready()
	f.Write(testfleet.Auth+"/role/"+testfleet.Role, map[string]any{"secure_boot": "monitor"})
	s := &shell{machines: map[string]*testfleet.Host{"web3": f.Host("web3"), "web4": f.Host("web4")}, gone: "web4"}
	r := newRun(t, connect(t), os.Getenv("BAO_ADDR"), "[defaults]\nboot=\"enforce\"\n[host.web3]\nnginx=[\"web3.test\"]\n[host.web4]\nnginx=[\"web4.test\"]\n")
	r.Options.NoSSH, r.Shell = false, s
	var unfinished *Unfinished
	if err := r.do(t.Context()); !errors.As(err, &unfinished) || len(unfinished.Errors) != 1 || r.results["web4"].Err == nil {
		t.Fatalf("a host vanishes: %v", err)
	}
	if web3 := r.results["web3"]; web3.TPM != s.machines["web3"].ID || len(web3.Served) != 1 {
		t.Errorf("%+v", web3)
	}
	proposal := r.diff(t)
	if len(proposal.Hosts) != 1 || !strings.HasPrefix(proposal.Hosts[0].String(), "has not joined yet, and will do so by ssh to root@web4") {
		t.Errorf("left to do: %v", proposal.Hosts)
	}
	s.gone = ""
	mine := s.machines["web4"]
	s.machines["web4"] = f.Host("web4")
	if err := r.do(t.Context()); !errors.As(err, &unfinished) || !strings.Contains(unfinished.Errors[0].Error(), "is enrolled with another one") {
		t.Errorf("another machine at the same address: %v", err)
	}
	s.machines["web4"] = s.machines["web3"]
	if err := r.do(t.Context()); !errors.As(err, &unfinished) || !strings.Contains(unfinished.Errors[0].Error(), "has the same TPM as host web3") {
		t.Errorf("another host at the same address: %v", err)
	}
	s.machines["web4"] = mine
	must.OK(t, r.do(t.Context()))
	if proposal = r.diff(t); !proposal.Empty() || len(proposal.Remarks) > 0 {
		t.Errorf("left to do: %v %v", proposal.Hosts, proposal.Remarks)
	}
}

// A host is held to its boot only where something was measured: else all others would pass.
func TestEnforceWhatWasNotMeasured(t *testing.T) {
	f := server.New(t)
	f.Ready()
	f.Write(testfleet.Auth+"/role/"+testfleet.Role, map[string]any{"secure_boot": "monitor"})
	web := f.Host("web")
	web.Unmeasure()
	r := newRun(t, connect(t), os.Getenv("BAO_ADDR"), "[host.web]\nboot=\"enforce\"\nnginx=[\"web.test\"]\n")
	r.Options.NoSSH, r.Shell = false, &shell{machines: map[string]*testfleet.Host{"web": web}}
	var unfinished *Unfinished
	if err := r.do(t.Context()); !errors.As(err, &unfinished) || !strings.Contains(unfinished.Errors[0].Error(), "cannot be enforced: nothing was measured") {
		t.Errorf("%v, %v", err, r.results)
	}
	proposal := r.diff(t)
	if !strings.Contains(strings.Join(proposal.Remarks, "\n"), "boot state of web cannot be enforced: nothing was measured") {
		t.Errorf("remarks: %q", proposal.Remarks)
	}
}

// A host that has joined joins again for another program, by ssh or by the line that is told.
func TestAnotherProgram(t *testing.T) {
	f := server.New(t)
	f.Ready()
	s := &shell{machines: map[string]*testfleet.Host{"web3": f.Host("web3")}}
	file := "[host.web3]\nnginx=[\"web3.test\"]\n"
	step := func(more string) *run {
		file += more
		r := newRun(t, connect(t), os.Getenv("BAO_ADDR"), file)
		r.Options.NoSSH, r.Shell = false, s
		must.OK(t, r.do(t.Context()))
		if left := r.left(t); left > 0 {
			t.Errorf("%d changes are left", left)
		}
		return r
	}
	step("")
	if r := step("shop=[\"shop.test\"]\n"); !slices.Equal(s.joined, []string{"nginx", "shop"}) || len(r.results["web3"].Served) != 1 {
		t.Errorf("joined for %v: %+v", s.joined, r.results["web3"])
	}
	s.away = true
	if r := step("wiki=[\"wiki.test\"]\n"); !slices.Equal(r.results["web3"].Joins, []string{"nginx", "shop", "wiki"}) {
		t.Errorf("without ssh: %+v", r.results["web3"])
	}
	s.joined = nil
	if step("ttl=\"12h\"\n"); s.joined != nil {
		t.Error("it joins again without another program")
	}
}

// Two names of one machine are one host: the other hears whose it is.
func TestOneMachineTwice(t *testing.T) {
	f := server.New(t)
	f.Ready()
	web3 := f.Host("web3")
	r := newRun(t, connect(t), os.Getenv("BAO_ADDR"), "[host.web3]\nnginx=[\"web3.test\"]\n[host.web4]\nssh=\"web3\"\nnginx=[\"web4.test\"]\n")
	r.Options.NoSSH, r.Shell = false, &shell{machines: map[string]*testfleet.Host{"web3": web3, "web4": web3}}
	var unfinished *Unfinished
	if err := r.do(t.Context()); !errors.As(err, &unfinished) || len(unfinished.Errors) != 1 || !strings.Contains(unfinished.Errors[0].Error(), "belongs to host web") {
		t.Errorf("%v, %v", err, r.results)
	}
}

func (s *shell) User(context.Context, string) string { return cmp.Or(s.user, "root") }

// The user of ssh's configuration counts if the fleet file names none.
func TestUserOfSSH(t *testing.T) {
	f, bao := open(t)
	f.Ready()
	r := newRun(t, bao, bao.Address, "[host.a]\nssh=\"a:22\"\n[host.b]\nssh_user=\"root\"\n[host.c]\nssh=\"eve@c\"\n")
	r.Options.NoSSH, r.Shell = false, &shell{user: "ada"}
	for i, want := range []string{"ada@a:22", "root@b", "eve@c"} {
		if shown, used := r.diff(t).Hosts[i].SSH, r.Fleet.Hosts[i].SSH.String(); shown != want || used != want {
			t.Errorf("%s and %s, want %s", shown, used, want)
		}
	}
}
