// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"encoding/json"
	"encoding/pem"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

// startOpenBao starts a fresh OpenBao with the plugin binary installed but not registered. It sets
// the environment variables of a logged-in operator.
func startOpenBao(t *testing.T) *baotest.Cluster {
	t.Helper()
	testenv.Require(t, baotest.OpenBao())
	plugin, err := baotest.BuildPlugin(t.Context(), t.TempDir(), "v0.2.0")
	must.OK(t, err)
	c, err := baotest.Start(t.Context(), baotest.Config{Nodes: 1, RaftMultiplier: 2})
	must.OK(t, err)
	t.Cleanup(func() { must.OK(t, c.Close()) })
	_, err = c.Nodes[0].InstallPlugin(plugin)
	must.OK(t, err)
	admin, err := c.Nodes[0].AdminClient()
	must.OK(t, err)
	t.Setenv("HOME", t.TempDir())
	t.Setenv("BAO_ADDR", c.Nodes[0].Address)
	t.Setenv("BAO_CACERT", c.CAFile)
	t.Setenv("BAO_TOKEN", admin.Token())
	return c
}

// runOmenExpect runs omen with the given standard input, and fails the test unless the exit code is
// want.
func runOmenExpect(t *testing.T, want int, stdin string, args ...string) (stdout, stderr string) {
	t.Helper()
	var out, errs strings.Builder
	if code := run(t.Context(), args, strings.NewReader(stdin), &out, &errs); code != want {
		t.Fatalf("omen %s: exit code %d, want %d\n%s%s", strings.Join(args, " "), code, want, out.String(), errs.String())
	}
	return out.String(), errs.String()
}

// TestApproveAndDenyPendingHosts covers hosts that were not enrolled in advance. It runs "omen
// init" on a fresh OpenBao, and then approves or denies each host.
func TestApproveAndDenyPendingHosts(t *testing.T) {
	cluster := startOpenBao(t)
	vendor, err := attacker.NewVendor(attacker.P256)
	must.OK(t, err)
	roots := filepath.Join(t.TempDir(), "vendor.pem")
	must.OK(t, os.WriteFile(roots, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: vendor.Certificate.Raw}), 0o600))

	_, stderr := runOmenExpect(t, exitOther, "", "join-command", "nginx")
	if !strings.Contains(stderr, `hint: run "omen init" to create it`) {
		t.Errorf("before omen init: %s", stderr)
	}
	initArgs := []string{"init", "--address", cluster.Nodes[0].Address, "--virtual-roots", roots}
	_, stderr = runOmenExpect(t, exitUsage, "y\n", initArgs...)
	if !strings.Contains(stderr, "enable the TPM auth method at auth/tpm") || !strings.Contains(stderr, "--yes") {
		t.Errorf("without a terminal: %s", stderr)
	}
	runOmenExpect(t, 0, "", append(initArgs, "--yes")...)
	stdout, stderr := runOmenExpect(t, 0, "", "init")
	if strings.Contains(stderr, "Planned changes") || !strings.Contains(stdout, "OpenBao is ready: hosts reach it at "+cluster.Nodes[0].Address) {
		t.Errorf("the second time: %s%s", stdout, stderr)
	}

	line, stderr := runOmenExpect(t, 0, "", "join-command", "nginx", "postgresql")
	fields := strings.Fields(line)
	if len(fields) != 6 || stderr != "" || strings.Join(fields[:3], " ") != "omen-agent join "+cluster.Nodes[0].Address || len(fields[3]) != 64 || strings.Join(fields[4:], " ") != "nginx postgresql" {
		t.Errorf("join command %q, stderr %q", line, stderr)
	}
	runOmenExpect(t, exitOther, "", "join-command", "post fix")
	runOmenExpect(t, exitOther, "", "join-command", "verifier") // fails: the fleet has no CA for Keylime's clients

	web5 := newJoiningHost(t, cluster, vendor, "web5")
	impostor := newJoiningHost(t, cluster, vendor, "web5")
	web5.checkPending()
	impostor.checkPending()
	checkPendingList(t, web5, impostor)
	runOmenExpect(t, exitUsage, "", "deny", "1b1d", "--yes")
	runOmenExpect(t, exitOther, "", "deny", "1b1d-66dd-576f-b066-f05f", "--yes")
	runOmenExpect(t, 0, "", "deny", strings.ToUpper(impostor.id.Code().String()), "--yes")
	impostor.checkRejected(attest.RuleHostDisabled)

	runOmenExpect(t, exitUsage, "who knows\n", "approve", "web5")
	runOmenExpect(t, exitOther, "", "approve", "../config")
	if _, stderr := runOmenExpect(t, exitOther, "", "approve", web5.id.Code().String()); !strings.Contains(stderr, "not a host name") {
		t.Errorf("a code as the name: %s", stderr)
	}
	stdout, _ = runOmenExpect(t, 0, web5.id.Code().String()+"\n", "approve", "web5")
	if !strings.Contains(stdout, "Approved web5.") {
		t.Errorf("approved: %s", stdout)
	}
	stdout, _ = runOmenExpect(t, 0, "", "host", "web5")
	if !strings.Contains(stdout, "waiting: The host was approved") || strings.Contains(strings.ToLower(stdout), "refused") {
		t.Errorf("before the first login: %s", stdout)
	}
	if host := web5.mustLogin(); host != "web5" {
		t.Errorf("logged in as %q", host)
	}
	preapprovedHost := newJoiningHost(t, cluster, vendor, "late")
	stdout, _ = runOmenExpect(t, 0, string(preapprovedHost.id.Code())+"\n", "approve", "web6")
	if !strings.Contains(stdout, "No machine with this code is waiting yet") {
		t.Errorf("approved before the first login: %s", stdout)
	}
	if host := preapprovedHost.mustLogin(); host != "web6" {
		t.Errorf("logged in as %q", host)
	}
}

// checkPendingList checks that "omen pending" lists all hosts without revealing their TPM IDs or
// approval codes.
func checkPendingList(t *testing.T, hosts ...*joiningHost) {
	t.Helper()
	for _, format := range []string{"text", "json"} {
		out, _ := runOmenExpect(t, 0, "", "pending", "--output", format)
		if strings.Count(out, "web5") != len(hosts) || !strings.Contains(out, "127.0.0.1") {
			t.Errorf("omen pending: %s", out)
		}
		for _, h := range hosts {
			digits := strings.TrimPrefix(string(h.id), "sha256-")
			if strings.Contains(out, digits[:8]) || strings.Contains(out, h.id.Code().String()[:9]) {
				t.Errorf("omen pending reveals an approval code: %s", out)
			}
		}
		if format == "json" && !json.Valid([]byte(out)) {
			t.Errorf("no JSON: %s", out)
		}
	}
}

// joiningHost simulates a host with a software TPM. It logs in like "omen-agent join".
type joiningHost struct {
	t      *testing.T
	name   string
	id     attest.TPMID
	tpm    *attacker.TPM
	client *bao.Client
}

func newJoiningHost(t *testing.T, c *baotest.Cluster, vendor *attacker.Vendor, name string) *joiningHost {
	t.Helper()
	tpm, err := attacker.NewTPM(vendor, attacker.P256)
	must.OK(t, err)
	id, err := tpm.ID()
	must.OK(t, err)
	client, err := bao.New(bao.Config{Addresses: c.Addresses(), CAFile: c.CAFile, AuthPath: "auth/tpm"})
	must.OK(t, err)
	t.Cleanup(client.Close)
	return &joiningHost{t: t, name: name, id: id, tpm: tpm, client: client}
}

func (h *joiningHost) login(ctx context.Context) (*bao.Session, error) {
	request, err := h.tpm.Request("omen")
	must.OK(h.t, err)
	challenge, node, err := h.client.Challenge(ctx, *request)
	if err != nil {
		return nil, err
	}
	response, err := h.tpm.Answer(challenge, attacker.Login{Role: "omen", Audience: node.Audience, WantedName: h.name, Measured: true})
	must.OK(h.t, err)
	return h.client.Login(ctx, node, *response)
}

func (h *joiningHost) checkRejected(rule attest.Rule) {
	h.t.Helper()
	_, err := h.login(h.t.Context())
	var baoErr *bao.Error
	if !errors.As(err, &baoErr) || baoErr.Rule != rule {
		h.t.Fatalf("%s: %v, want the refusal %s", h.name, err, rule)
	}
}

func (h *joiningHost) checkPending() { h.t.Helper(); h.checkRejected(attest.RulePending) }

func (h *joiningHost) mustLogin() (host string) {
	h.t.Helper()
	session, err := h.login(h.t.Context())
	must.OK(h.t, err)
	return session.Host
}
