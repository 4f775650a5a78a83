// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/tpmsim"
)

func TestMain(m *testing.M) {
	testscript.Main(m, map[string]func(){
		"omen-agent":    func() { os.Exit(run(context.Background(), os.Args[1:], os.Stdout, os.Stderr)) },
		dumpableCommand: printDumpableFlag,
	})
}

// TestScripts runs the scripts in testdata/script. Each script gets a software TPM and an
// agent.toml that points to an unreachable OpenBao.
func TestScripts(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	if !nstest.EnterWithoutState(t) {
		return
	}
	testscript.Run(t, testscript.Params{
		Dir:                 "testdata/script",
		RequireExplicitExec: true,
		Setup:               setUpScript,
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"exits": cmdExits, "replace": cmdReplace,
		},
	})
}

func setUpScript(e *testscript.Env) error {
	device := "unix:" + tpmsim.Start(e.T().(testing.TB)).Socket()
	// An operator may have these variables set, and omen-agent must ignore them.
	for _, name := range []string{"BAO_TOKEN", "VAULT_TOKEN", "BAO_SKIP_VERIFY", "VAULT_SKIP_VERIFY"} {
		e.Setenv(name, "true")
	}
	root, leaf, err := newRootAndLeaf()
	if err != nil {
		return err
	}
	config := fmt.Sprintf(`[openbao]
addresses = ["https://127.0.0.1:1"]
ca_file = "%[1]s/root.pem"
role = "keylime"
[tpm]
device = %[2]q
event_log = "none"
[pki]
anchor = "%[1]s/root.pem"
[[certificate]]
name = "verifier"
profile = "keylime-verifier"
common_name = "verifier.keylime.funlab.casa"
`, e.WorkDir, device)
	for name, content := range map[string][]byte{"root.pem": root, "leaf.pem": leaf, "agent.toml": []byte(config)} {
		if err := os.WriteFile(filepath.Join(e.WorkDir, name), content, 0o644); err != nil {
			return err
		}
	}
	return os.Chmod(e.WorkDir, 0o755)
}

// newRootAndLeaf returns a self-signed root and a leaf certificate that it has signed, both as PEM.
func newRootAndLeaf() (root, leaf []byte, err error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "root"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	rootDER, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, nil, err
	}
	leafTemplate := &x509.Certificate{SerialNumber: big.NewInt(2), Subject: pkix.Name{CommonName: "leaf"}, NotBefore: template.NotBefore, NotAfter: template.NotAfter}
	leafDER, err := x509.CreateCertificate(rand.Reader, leafTemplate, template, key.Public(), key)
	encode := func(b []byte) []byte { return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: b}) }
	return encode(rootDER), encode(leafDER), err
}

// cmdExits implements the script command "exits CODE COMMAND...", which runs a command and requires
// that exact exit code.
func cmdExits(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 {
		ts.Fatalf("usage: exits CODE COMMAND…")
	}
	got := "exit status 0"
	if err := ts.Exec(args[1], args[2:]...); err != nil {
		got = err.Error()
	}
	if want := "exit status " + args[0]; got != want {
		ts.Fatalf("%v ended with %s, not %s", args[1:], got, want)
	}
}

// cmdReplace implements the script command "replace NEWFILE FILE OLD NEW". It copies FILE to
// NEWFILE, replacing the first occurrence of OLD with NEW.
func cmdReplace(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 4 {
		ts.Fatalf("usage: replace NEWFILE FILE OLD NEW")
	}
	text := ts.ReadFile(args[1])
	replaced := strings.Replace(text, args[2], strings.ReplaceAll(args[3], `\n`, "\n"), 1)
	if replaced == text {
		ts.Fatalf("%s is not in %s", args[2], args[1])
	}
	ts.Check(os.WriteFile(ts.MkAbs(args[0]), []byte(replaced), 0o644))
}

// This error needs its own test, because the event log is read in the middle of a login. The test
// scripts have no server, so they never get that far.
func TestMissingEventLogHasHint(t *testing.T) {
	err := &agent.StepError{Step: agent.StepTPM, Err: fmt.Errorf("%w: no such file", host.ErrEventLog)}
	if got := hintFor(err); !strings.Contains(got, `event_log = "none"`) || exitCode(err) != exitTPM {
		t.Errorf("%q, exit code %d", got, exitCode(err))
	}
}

// Every rejection rule must have a hint, and all rules must produce the same exit code. Hints for
// an operator must contain this host's TPM ID.
func TestEveryRejectionRuleHasHint(t *testing.T) {
	id := attest.TPMID("sha256-" + strings.Repeat("2a", 32))
	rejection := func(rule attest.Rule) error {
		return &agent.StepError{Step: agent.StepLogin, TPMID: id,
			Err: &bao.Error{Op: "login", Kind: bao.KindRefused, Status: rule.Status(), Rule: rule}}
	}
	for _, rule := range []attest.Rule{
		attest.RuleSize, attest.RuleSyntax, attest.RuleRole, attest.RuleChallenge, attest.RuleFreshness, attest.RuleEKCertificate,
		attest.RuleEKWeak, attest.RuleInternal, attest.RuleAudience, attest.RuleEKAK, attest.RuleBootPolicy, attest.RuleHostUnknown,
		attest.RuleState, attest.RuleTPMTaken, attest.RulePending, attest.RuleHostDisabled, attest.RuleTicket, attest.RuleNameTaken,
		attest.RuleKey, attest.RuleClone, attest.RulePCRDigest, attest.RuleEventLog, attest.RuleEventLogNeeded,
	} {
		if err := rejection(rule); hintFor(err) == "" || exitCode(err) != exitRefused || strings.Contains(hintFor(err), "<TPM ID>") {
			t.Errorf("%s: exit code %d, hint %q", rule, exitCode(err), hintFor(err))
		}
	}
	for rule, command := range map[attest.Rule]string{
		attest.RulePending:     `"omen approve <host>" and enter the code 2a2a-`,
		attest.RuleHostUnknown: `tpm = "` + string(id),
	} {
		if got := hintFor(rejection(rule)); !strings.Contains(got, command) {
			t.Errorf("%s: %q", rule, got)
		}
	}
	consumedErr := fmt.Errorf("%w; %w", rejection(attest.RuleTicket), agent.ErrTicketConsumed)
	if got := hintFor(consumedErr); !strings.Contains(got, "ask the operator for another") || exitCode(consumedErr) != exitRefused {
		t.Errorf("%q, exit code %d", got, exitCode(consumedErr))
	}
}

// A ticket that was already unwrapped may have been intercepted, and the hint must say so.
func TestConsumedTicketHintWarnsOfInterception(t *testing.T) {
	err := &agent.StepError{Step: agent.StepLogin, Err: fmt.Errorf("open ticket: %w", &bao.Error{
		Op: "unwrap", Kind: bao.KindRejected, Status: 400, Message: "wrapping token is not valid or does not exist"})}
	if got := hintFor(err); !strings.Contains(got, "it may have been stolen") || exitCode(err) != exitRefused {
		t.Errorf("%q, exit code %d", got, exitCode(err))
	}
}
