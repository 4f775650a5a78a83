// SPDX-License-Identifier: Apache-2.0

//go:build long

package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

// For each rejection rule, the test runs the command from the hint as an operator would, and checks
// that the host can then log in.
func TestHintCommandsFixRejectedLogin(t *testing.T) {
	server, err := fleettest.Start(t.Context())
	must.OK(t, err)
	t.Cleanup(func() { must.OK(t, server.Close()) })
	f := server.NewFleet(t)
	dir := t.TempDir()
	f.StoreJoinDocument()
	program, err := baotest.FindBao()
	must.OK(t, err)
	must.OK(t, exec.Command("go", "build", "-o", dir, "../omen").Run())
	t.Setenv("PATH", dir+":"+filepath.Dir(program)+":"+os.Getenv("PATH"))
	t.Chdir(dir)
	shell := func(line string) {
		t.Helper()
		if output, err := exec.Command("sh", "-c", line).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", line, err, output)
		}
	}
	// extractFromHint attempts a login, which the given rule must reject. It returns the part of
	// the hint that matches pattern, with the placeholders filled in.
	extractFromHint := func(h *fleettest.Host, rule attest.Rule, pattern string) string {
		t.Helper()
		_, got := h.TryLogin()
		text := hintFor(&agent.StepError{Step: agent.StepLogin, TPMID: h.ID, Err: &bao.Error{Op: "login", Kind: bao.KindRefused, Status: got.Status(), Rule: got}})
		found := regexp.MustCompile(pattern).FindString(text)
		if got != rule || found == "" {
			t.Fatalf("%s is refused by %q, want %q and %s in: %s", h.Name, got, rule, pattern, text)
		}
		return strings.NewReplacer("<host>", h.Name, "<name>", h.Name, "<role>", fleettest.AuthRole).Replace(found)
	}
	followHint := func(h *fleettest.Host, rule attest.Rule, prefix, suffix string) *fleettest.Host {
		t.Helper()
		shell(extractFromHint(h, rule, prefix+`[^,;."]*`) + suffix)
		h.Login()
		return h
	}
	const role = fleettest.AuthPath + "/role/" + fleettest.AuthRole

	web := f.NewHost("web")
	must.OK(t, os.WriteFile("fleet.toml", fmt.Appendf(nil, "server = %q\n[host.web]\n%s\n", os.Getenv("BAO_ADDR"), extractFromHint(web, attest.RuleHostUnknown, `tpm = ".*?"`)), 0o600))
	followHint(web, attest.RuleHostUnknown, "omen apply", " -y")
	must.OK(t, os.Remove("fleet.toml"))
	followHint(f.NewHost("web"), attest.RuleHostUnknown, "omen replace-tpm", " -y")

	f.Write(role, map[string]any{"way_in": "pending", "secure_boot": "monitor"})
	shell("omen unban -y " + extractFromHint(web, attest.RuleHostDisabled, `sha256-\w+`))
	followHint(web, attest.RulePending, "omen replace-tpm", " -y")
	db := f.NewHost("db")
	followHint(db, attest.RulePending, "omen approve", " <<END\n"+strings.TrimPrefix(extractFromHint(db, attest.RulePending, `code [^.]*`), "code ")+"\nEND")

	shell("omen quarantine db -y")
	shell(extractFromHint(db, attest.RuleHostDisabled, `omen host [^"]*`) + " | grep quarantined && omen enable db -y")

	f.Write(fleettest.AuthPath+"/host/db", map[string]any{"pcr_digests": strings.Repeat("2a", 32)})
	shell(extractFromHint(db, attest.RuleBootPolicy, `omen host [^"]*`) + " && " + extractFromHint(db, attest.RuleBootPolicy, `bao read [^"]*`))
	followHint(db, attest.RuleBootPolicy, "omen baseline promote", " -y")

	web.TPM.Reset()
	web.Login()
	web.TPM.Clear()
	extractFromHint(web, attest.RuleClone, `See "Revert a VM snapshot or clear a TPM"`)
	f.Write(fleettest.AuthPath+"/host/web/accept-reset", nil)

	must.OK(t, os.WriteFile("FILE", fmt.Append(nil, f.Read(fleettest.AuthPath + "/config")["virtual_roots"]), 0o600))
	f.Write(role, map[string]any{"ek_classes": "hardware,firmware"})
	followHint(web, attest.RuleEKCertificate, "omen init", " -y")
}
