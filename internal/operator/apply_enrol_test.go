// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

// spoofingRunner simulates a machine that reports another machine's TPM ID, and claims to have joined
// without logging in.
type spoofingRunner struct {
	fakeRunner
	onJoin func()
}

func (r *spoofingRunner) Join(context.Context, *fleet.Host, []string) ([]remote.InstalledCertificate, bool, error) {
	r.onJoin()
	return nil, true, nil
}

// A machine may report a TPM ID that it cannot prove. The rollout must then leave no record,
// approval or ban that would lock out the TPM's real owner.
func TestApplyUndoesEnrolmentWithoutLogin(t *testing.T) {
	f, bao := newTestFleet(t)
	f.StoreJoinDocument()
	for _, method := range []string{"pending", "allow-list"} {
		f.Write(fleettest.AuthPath+"/role/"+fleettest.AuthRole, map[string]any{"way_in": method})
		honest := fakeRunner{machines: map[string]*fleettest.Host{method: f.NewHost(method)}}
		r := newTestRollout(t, bao, bao.Address, fmt.Sprintf("[host.%s]\nnginx=[\"%[1]s.test\"]\n", method))
		r.Options.NoSSH = false
		r.Runner = &spoofingRunner{honest, func() {
			if method == "pending" && bao.Host(method).State != "" {
				t.Error("there is a record before the proof")
			}
		}}
		err := r.apply(t.Context())
		if err == nil || bao.Host(method).State != "" || len(bao.Bans())+len(bao.ListKeys(bao.AuthPath+"/approval")) > 0 {
			t.Fatalf("%s: %v; record %+v, bans %v", method, err, bao.Host(method), bao.Bans())
		}
		r.Runner = &honest
		must.OK(t, r.apply(t.Context()))
		if !r.diff(t).Empty() {
			t.Errorf("%s: the TPM's real owner has not joined", method)
		}
	}
}

// A pending TPM gets its host record as soon as it is approved. That record must be removed too,
// even after Ctrl-C.
func TestInterruptedApplyUndoesApproval(t *testing.T) {
	f, bao := newTestFleet(t)
	f.StoreJoinDocument()
	f.Write(fleettest.AuthPath+"/role/"+fleettest.AuthRole, map[string]any{"way_in": "pending"})
	victim := f.NewHost("db")
	victim.TryLogin()
	ctx, interrupt := context.WithCancel(t.Context())
	r := newTestRollout(t, bao, bao.Address, "[host.db]\nnginx=[\"db.test\"]\n")
	r.Options.NoSSH = false
	r.Runner = &spoofingRunner{fakeRunner{machines: map[string]*fleettest.Host{"db": victim}}, interrupt}
	if err := r.apply(ctx); err == nil || bao.Host("db").State != "" || len(bao.Bans()) > 0 {
		t.Errorf("%v; record %+v, bans %v", err, bao.Host("db"), bao.Bans())
	}
}

func (*fakeRunner) Renew(context.Context, *fleet.Host) error { return nil }

// alreadyJoinedRunner simulates a machine that has joined before under another name, so it logs in
// only when it renews.
type alreadyJoinedRunner struct{ spoofingRunner }

func (r *alreadyJoinedRunner) Join(ctx context.Context, h *fleet.Host, command []string) ([]remote.InstalledCertificate, bool, error) {
	if slices.Contains(command, "--renew=nginx") {
		return r.fakeRunner.Join(ctx, h, command)
	}
	return nil, true, nil
}

func TestApplyEnrolsPreviouslyJoinedMachine(t *testing.T) {
	f, bao := newTestFleet(t)
	f.StoreJoinDocument()
	r := newTestRollout(t, bao, bao.Address, "[host.db]\nnginx=[\"db.test\"]\n")
	r.Options.NoSSH = false
	r.Runner = &alreadyJoinedRunner{spoofingRunner{fakeRunner{machines: map[string]*fleettest.Host{"db": f.NewHost("db")}}, func() {}}}
	must.OK(t, r.apply(t.Context()))
	if !r.diff(t).Empty() {
		t.Error("it has not joined")
	}
}

// A token can enrol hosts over SSH without permission to approve, read or delete a host.
func TestApplyEnrolsWithMinimalPolicy(t *testing.T) {
	f := testServer.NewFleet(t)
	f.StoreJoinDocument()
	f.Write("sys/policies/acl/least", map[string]any{"policy": `
		path "auth/tpm/fleet" { capabilities = ["read", "update"] }
		path "auth/tpm/join-document/+" { capabilities = ["read"] }
		path "auth/tpm/hosts/detailed" { capabilities = ["list"] }
		path "auth/tpm/host/+" { capabilities = ["create", "update"] }
		path "+/roles/*" { capabilities = ["create", "read", "update", "list"] }
		path "sys/policies/detailed/acl" { capabilities = ["list"] }
		path "sys/policies/acl/omen-host-*" { capabilities = ["create", "update"] }`})
	machines := fakeRunner{machines: map[string]*fleettest.Host{"db": f.NewHost("db"), "web": f.NewHost("web")}}
	t.Setenv("BAO_TOKEN", f.CreateToken("least"))
	bao := connect(t)
	r := newTestRollout(t, bao, bao.Address, "[host.db]\nnginx=[\"db.test\"]\n")
	r.Options.NoSSH = false
	r.Runner = &machines
	if err := r.apply(t.Context()); err != nil || !r.diff(t).Empty() {
		t.Fatalf("it has not joined: %v: %+v", err, r.results["db"])
	}
	r = newTestRollout(t, bao, bao.Address, "[host.web]\nnginx=[\"web.test\"]\n")
	r.Options.NoSSH = false
	r.Runner = &spoofingRunner{machines, func() {}}
	if err := r.apply(t.Context()); err == nil || openbao.IsResponseError(err) || !strings.Contains(r.results["web"].Error, "delete auth/tpm/host/web") {
		t.Errorf("want the machine's failure, and the record that stays: %v: %+v", err, r.results["web"])
	}
}
