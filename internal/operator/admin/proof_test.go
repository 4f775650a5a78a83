// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/remote"
	testfleet "funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

// liar is a machine that reports the TPM of another one, and that it has joined.
type liar struct {
	shell
	during func()
}

func (l *liar) Join(context.Context, *fleet.Host, []string) ([]remote.Served, bool, error) {
	l.during()
	return nil, true, nil
}

// A TPM ID that a machine does not prove leaves nothing that keeps its true owner out.
func TestUnprovenTPM(t *testing.T) {
	f, bao := open(t)
	f.Ready()
	for _, wayIn := range []string{"pending", "allow-list"} {
		f.Write(testfleet.Auth+"/role/"+testfleet.Role, map[string]any{"way_in": wayIn})
		honest := shell{machines: map[string]*testfleet.Host{wayIn: f.Host(wayIn)}}
		r := newRun(t, bao, bao.Address, fmt.Sprintf("[host.%s]\nnginx=[\"%[1]s.test\"]\n", wayIn))
		r.Options.NoSSH, r.Shell = false, &liar{honest, func() {
			if wayIn == "pending" && bao.Host(wayIn).State != "" {
				t.Error("there is a record before the proof")
			}
		}}
		err := r.do(t.Context())
		if err == nil || bao.Host(wayIn).State != "" || len(bao.Bans())+len(bao.Keys(bao.Auth+"/approval")) > 0 {
			t.Fatalf("%s: %v; record %+v, bans %v", wayIn, err, bao.Host(wayIn), bao.Bans())
		}
		r.Shell = &honest
		must.OK(t, r.do(t.Context()))
		if !r.diff(t).Empty() {
			t.Errorf("%s: the true machine has not joined", wayIn)
		}
	}
}

// The same holds for a TPM that waits for approval, which gets its record at once, and after Ctrl-C.
func TestUnprovenTPMOfAWaitingMachine(t *testing.T) {
	f, bao := open(t)
	f.Ready()
	f.Write(testfleet.Auth+"/role/"+testfleet.Role, map[string]any{"way_in": "pending"})
	victim := f.Host("db")
	victim.Try()
	ctx, interrupt := context.WithCancel(t.Context())
	r := newRun(t, bao, bao.Address, "[host.db]\nnginx=[\"db.test\"]\n")
	r.Options.NoSSH, r.Shell = false, &liar{shell{machines: map[string]*testfleet.Host{"db": victim}}, interrupt}
	if err := r.do(ctx); err == nil || bao.Host("db").State != "" || len(bao.Bans()) > 0 {
		t.Errorf("%v; record %+v, bans %v", err, bao.Host("db"), bao.Bans())
	}
}

func (*shell) Renew(context.Context, *fleet.Host, ...string) error { return nil }

// renamed is a machine that has joined before. It only logs in when it renews.
type renamed struct{ liar }

func (r *renamed) Renew(ctx context.Context, h *fleet.Host, _ ...string) error {
	_, _, err := r.shell.Join(ctx, h, nil)
	return err
}

func TestJoinedUnderAnotherName(t *testing.T) {
	f, bao := open(t)
	f.Ready()
	r := newRun(t, bao, bao.Address, "[host.db]\nnginx=[\"db.test\"]\n")
	r.Options.NoSSH, r.Shell = false, &renamed{liar{shell{machines: map[string]*testfleet.Host{"db": f.Host("db")}}, func() {}}}
	if must.OK(t, r.do(t.Context())); !r.diff(t).Empty() {
		t.Error("it has not joined")
	}
}

// A token may enrol hosts by ssh without the right to approve, read or delete one.
func TestLeastPolicyEnrols(t *testing.T) {
	f := server.New(t)
	f.Ready()
	f.Write("sys/policies/acl/least", map[string]any{"policy": `
		path "auth/tpm/fleet" { capabilities = ["read", "update"] }
		path "auth/tpm/join-document/+" { capabilities = ["read"] }
		path "auth/tpm/hosts/detailed" { capabilities = ["list"] }
		path "auth/tpm/host/+" { capabilities = ["create", "update"] }
		path "+/roles/*" { capabilities = ["create", "read", "update", "list"] }
		path "sys/policies/detailed/acl" { capabilities = ["list"] }
		path "sys/policies/acl/omen-host-*" { capabilities = ["create", "update"] }`})
	machines := shell{machines: map[string]*testfleet.Host{"db": f.Host("db"), "web": f.Host("web")}}
	t.Setenv("BAO_TOKEN", f.Token("least"))
	bao := connect(t)
	r := newRun(t, bao, bao.Address, "[host.db]\nnginx=[\"db.test\"]\n")
	r.Options.NoSSH, r.Shell = false, &machines
	if err := r.do(t.Context()); err != nil || !r.diff(t).Empty() {
		t.Fatalf("it has not joined: %v: %+v", err, r.results["db"])
	}
	r = newRun(t, bao, bao.Address, "[host.web]\nnginx=[\"web.test\"]\n")
	r.Options.NoSSH, r.Shell = false, &liar{machines, func() {}}
	if err := r.do(t.Context()); err == nil || openbao.Answered(err) || !strings.Contains(r.results["web"].Error, "delete auth/tpm/host/web") {
		t.Errorf("want the machine's failure, and the record that stays: %v: %+v", err, r.results["web"])
	}
}
