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
	"funlab.casa/omen/attest/attacker"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
)

// startOpenBao starts a server that knows nothing but its configuration, and has the
// plugin's package; the environment is a logged-in operator's.
func startOpenBao(t *testing.T) *baotest.Cluster {
	t.Helper()
	plugin, err := baotest.BuildPlugin(t.Context(), t.TempDir(), "v0.2.0")
	must.OK(t, err)
	c, err := baotest.Start(t.Context(), baotest.Config{Nodes: 1, Multiplier: 2})
	must.OK(t, err)
	t.Cleanup(func() { must.OK(t, c.Close()) })
	_, err = c.Nodes[0].Place(plugin)
	must.OK(t, err)
	admin, err := c.Nodes[0].Admin()
	must.OK(t, err)
	t.Setenv("HOME", t.TempDir())
	t.Setenv("BAO_ADDR", c.Nodes[0].Address)
	t.Setenv("BAO_CACERT", c.CAFile)
	t.Setenv("BAO_TOKEN", admin.Token())
	return c
}

// types runs omen with this on standard input, and wants this exit code.
func types(t *testing.T, want int, stdin string, args ...string) (stdout, stderr string) {
	t.Helper()
	var out, errs strings.Builder
	if code := run(t.Context(), args, strings.NewReader(stdin), &out, &errs); code != want {
		t.Fatalf("omen %s: exit code %d, want %d\n%s%s", strings.Join(args, " "), code, want, out.String(), errs.String())
	}
	return out.String(), errs.String()
}

// TestAdmit is the way of a host that nobody enrolled: from an OpenBao that knows nothing
// to the operator's yes.
func TestAdmit(t *testing.T) {
	c := startOpenBao(t)
	vendor, err := attacker.NewVendor(attacker.P256)
	must.OK(t, err)
	roots := filepath.Join(t.TempDir(), "vendor.pem")
	must.OK(t, os.WriteFile(roots, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: vendor.Certificate.Raw}), 0o600))

	_, errs := types(t, exitOther, "", "join-line", "nginx")
	if !strings.Contains(errs, "hint: create it with omen init") {
		t.Errorf("before omen init: %s", errs)
	}
	arguments := []string{"init", "--address", c.Nodes[0].Address, "--virtual-roots", roots}
	_, errs = types(t, exitUsage, "y\n", arguments...)
	if !strings.Contains(errs, "mount it at auth/tpm") || !strings.Contains(errs, "--yes") {
		t.Errorf("nobody is there to ask: %s", errs)
	}
	types(t, 0, "", append(arguments, "--yes")...)
	out, errs := types(t, 0, "", "init")
	if strings.Contains(errs, "To do") || !strings.Contains(out, "OpenBao is ready: hosts reach it at "+c.Nodes[0].Address) {
		t.Errorf("the second time: %s%s", out, errs)
	}

	line, errs := types(t, 0, "", "join-line", "nginx", "postgresql")
	fields := strings.Fields(line)
	if len(fields) != 6 || errs != "" || strings.Join(fields[:3], " ") != "omen-agent join "+c.Nodes[0].Address || len(fields[3]) != 64 || strings.Join(fields[4:], " ") != "nginx postgresql" {
		t.Errorf("the line is %q, and %q", line, errs)
	}
	types(t, exitOther, "", "join-line", "post fix")
	types(t, exitOther, "", "join-line", "verifier") // there is no CA for Keylime's clients

	web5, stranger := newMachine(t, c, vendor, "web5"), newMachine(t, c, vendor, "web5")
	web5.waits()
	stranger.waits()
	pendingShows(t, web5, stranger)
	types(t, exitUsage, "", "deny", "1b1d", "--yes")
	types(t, exitOther, "", "deny", "1b1d-66dd-576f-b066-f05f", "--yes")
	types(t, 0, "", "deny", strings.ToUpper(stranger.id.Code().String()), "--yes")
	stranger.refused(attest.RuleHostDisabled)

	types(t, exitUsage, "who knows\n", "approve", "web5")
	types(t, exitOther, web5.id.Code().String()+"\n", "approve", "../config")
	out, _ = types(t, 0, web5.id.Code().String()+"\n", "approve", "web5")
	if !strings.Contains(out, "web5 is approved") {
		t.Errorf("approved: %s", out)
	}
	if host := web5.logsIn(); host != "web5" {
		t.Errorf("it is %q", host)
	}
	late := newMachine(t, c, vendor, "late")
	out, _ = types(t, 0, string(late.id.Code())+"\n", "approve", "web6")
	if !strings.Contains(out, "no machine with this code is waiting yet") {
		t.Errorf("approved before it came: %s", out)
	}
	if host := late.logsIn(); host != "web6" {
		t.Errorf("it is %q", host)
	}
}

// pendingShows wants both machines to be listed, and nothing by which one could approve.
func pendingShows(t *testing.T, all ...*machine) {
	t.Helper()
	for _, form := range []string{"text", "json"} {
		out, _ := types(t, 0, "", "pending", "--output", form)
		if strings.Count(out, "web5") != len(all) || !strings.Contains(out, "127.0.0.1") {
			t.Errorf("omen pending: %s", out)
		}
		for _, m := range all {
			digits := strings.TrimPrefix(string(m.id), "sha256-")
			if strings.Contains(out, digits[:8]) || strings.Contains(out, m.id.Code().String()[:9]) {
				t.Errorf("omen pending shows whom to approve: %s", out)
			}
		}
		if form == "json" && !json.Valid([]byte(out)) {
			t.Errorf("no JSON: %s", out)
		}
	}
}

// machine has a TPM in software, and asks as omen-agent join does.
type machine struct {
	t      *testing.T
	name   string
	id     attest.TPMID
	tpm    *attacker.TPM
	client *bao.Client
}

func newMachine(t *testing.T, c *baotest.Cluster, vendor *attacker.Vendor, name string) *machine {
	t.Helper()
	tpm, err := attacker.NewTPM(vendor, attacker.P256)
	must.OK(t, err)
	id, err := tpm.ID()
	must.OK(t, err)
	client, err := bao.New(bao.Config{Addresses: c.Addresses(), CAFile: c.CAFile, AuthPath: "auth/tpm"})
	must.OK(t, err)
	t.Cleanup(client.Close)
	return &machine{t: t, name: name, id: id, tpm: tpm, client: client}
}

func (m *machine) logIn(ctx context.Context) (*bao.Session, error) {
	request, err := m.tpm.Request("omen")
	must.OK(m.t, err)
	challenge, node, err := m.client.Challenge(ctx, *request)
	if err != nil {
		return nil, err
	}
	answer, err := m.tpm.Answer(challenge, attacker.Login{Role: "omen", Audience: node.Audience, WantedName: m.name, Measured: true})
	must.OK(m.t, err)
	return m.client.Login(ctx, node, *answer)
}

func (m *machine) refused(rule attest.Rule) {
	m.t.Helper()
	_, err := m.logIn(m.t.Context())
	var e *bao.Error
	if !errors.As(err, &e) || e.Rule != rule {
		m.t.Fatalf("%s: %v, want the refusal %s", m.name, err, rule)
	}
}

func (m *machine) waits() { m.t.Helper(); m.refused(attest.RulePending) }

func (m *machine) logsIn() (host string) {
	m.t.Helper()
	session, err := m.logIn(m.t.Context())
	must.OK(m.t, err)
	return session.Host
}
