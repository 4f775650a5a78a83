// SPDX-License-Identifier: Apache-2.0

package cluster_test

import (
	"context"
	"encoding/pem"
	"errors"
	"sync"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

// A tpmVendor is the CA that issues the EK certificates of the simulated TPMs.
type tpmVendor struct{ *attacker.Vendor }

func newTPMVendor(t *testing.T) tpmVendor {
	t.Helper()
	v, err := attacker.NewVendor(attacker.P256)
	must.OK(t, err)
	return tpmVendor{v}
}

func (v tpmVendor) pem() string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: v.Certificate.Raw}))
}

// A testHost is a host with a software TPM. It logs in to OpenBao with the same protocol as
// omen-agent.
type testHost struct {
	name string
	id   attest.TPMID

	mu  sync.Mutex // serializes access to tpm
	tpm *attacker.TPM
}

func (v tpmVendor) newHost(t *testing.T, name string) *testHost {
	t.Helper()
	tpm, err := attacker.NewTPM(v.Vendor, attacker.P256)
	must.OK(t, err)
	id, err := tpm.ID()
	must.OK(t, err)
	return &testHost{name: name, tpm: tpm, id: id}
}

// challenge requests a challenge through client, and also returns the node that responded.
func (h *testHost) challenge(ctx context.Context, client *bao.Client, role string) (*attest.Challenge, bao.Node, error) {
	h.mu.Lock()
	request, err := h.tpm.Request(role)
	h.mu.Unlock()
	if err != nil {
		return nil, bao.Node{}, err
	}
	return client.Challenge(ctx, *request)
}

// login answers a challenge on the given node. The challenge may come from any node.
func (h *testHost) login(ctx context.Context, client *bao.Client, c *attest.Challenge, role string, node bao.Node) error {
	request, err := h.loginRequest(c, role, node)
	if err != nil {
		return err
	}
	session, err := client.Login(ctx, node, *request)
	if err == nil && session.Host != h.name {
		err = errors.New(h.name + " logged in as " + session.Host)
	}
	return err
}

func (h *testHost) loginRequest(c *attest.Challenge, role string, node bao.Node) (*attest.LoginRequest, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.tpm.Answer(c, attacker.Login{Role: role, Audience: node.Audience})
}

// authenticate requests a challenge and logs in. Like omen-agent, it starts over once if the
// server's error calls for that. It returns the number of attempts.
func (h *testHost) authenticate(ctx context.Context, client *bao.Client, role string) (attempts int, err error) {
	for attempts = 1; ; attempts++ {
		c, node, err := h.challenge(ctx, client, role)
		if err != nil {
			return attempts, err
		}
		err = h.login(ctx, client, c, role, node)
		var e *bao.Error
		if err == nil || attempts == 2 || !errors.As(err, &e) || !e.NeedsNewChallenge() {
			return attempts, err
		}
	}
}
