// SPDX-License-Identifier: Apache-2.0

package main

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/testutil/clidoctest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

const smallFleet = "server = \"https://bao.example.test:8200\"\n[host.web3]\nnginx = [\"web3.example.test\"]\nssh = false\n"

func writeFleet(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "fleet.toml")
	must.OK(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func TestHabitsFromOtherToolsGetCorrectSuggestions(t *testing.T) {
	for line, want := range map[string]string{
		"revoke web4": "omen quarantine HOST --revoke", "list": "omen hosts", "ls": "omen hosts", "--json ls": "omen hosts",
		"apply --dry-run": `"omen plan"`, "init --dry-run": "--commands", "remove web4 --dry-run": "asks before",
		"unquarantine web4": `"omen enable"`, "ban web4": `"omen quarantine"`, "unapprove web4": `"omen quarantine"`,
		"unapply": "unapply", "undeny": "undeny", "auto-seal": "auto-seal", "baseline demote": "demote",
	} {
		code, _, stderr := runOmen(t, strings.Fields(line)...)
		if code != exitUsage || !strings.Contains(stderr, want) || strings.Contains(stderr, "did you mean") {
			t.Errorf("omen %s: exit code %d:\n%s", line, code, stderr)
		}
	}
}

func TestUnsetAddressIsNamedAsTheCause(t *testing.T) {
	for _, variable := range []string{"ADDR", "AGENT_ADDR", "CACERT"} {
		t.Setenv("BAO_"+variable, "")
		t.Setenv("VAULT_"+variable, "")
	}
	failure := func(address string, cause error) error {
		return &openbao.Error{Verb: "read", Path: "x", Err: &url.Error{Op: "Get", URL: address + "/v1/x", Err: cause}}
	}
	explain := func(file string, err error) string {
		err = (&session{connectedFile: file}).explainUnsetAddress(err)
		if exitCode(err) != exitUnreachable {
			t.Errorf("the exit code of %v is %d", err, exitCode(err))
		}
		return err.Error() + "\n" + errhint.Of(err)
	}
	const local = "https://127.0.0.1:8200"
	packaged := &x509.Certificate{Subject: pkix.Name{CommonName: "OpenBao", Organization: []string{"OpenBao"}}}
	wrongName := &tls.CertificateVerificationError{UnverifiedCertificates: []*x509.Certificate{packaged}, Err: errors.New("wrong name")}
	file := writeFleet(t, smallFleet)

	baostub.CheckText(t, explain(file, failure(local, wrongName)), "run: export BAO_ADDR=https://bao.example.test:8200 BAO_CACERT=/opt/openbao/tls/tls.crt", "openssl")
	baostub.CheckText(t, explain("absent.toml", failure(local, syscall.ECONNREFUSED)), "export BAO_ADDR=https://HOST:8200\nUnless", "bao.example.test")
	baostub.CheckText(t, explain(file, failure("https://other.test:8200", syscall.ECONNREFUSED)), "other.test", "BAO_ADDR is not set")
	t.Setenv("BAO_ADDR", local)
	baostub.CheckText(t, explain(file, failure(local, syscall.ECONNREFUSED)), "refused", "BAO_ADDR is not set")
}

func TestValidateNeedsNoServer(t *testing.T) {
	t.Setenv("BAO_ADDR", "not an address")
	if code, stdout, stderr := runOmen(t, "validate", "-f", writeFleet(t, smallFleet)); code != 0 || !strings.HasSuffix(stdout, "fleet.toml: ok, 1 host\n") {
		t.Errorf("exit code %d: %s%s", code, stdout, stderr)
	}
	if code, stdout, stderr := runOmen(t, "validate", "-f", writeFleet(t, smallFleet+"ttl = \"1s\"\n")); code != exitUsage || stdout != "" || !strings.Contains(stderr, ":5: invalid ttl") {
		t.Errorf("exit code %d: %s%s", code, stdout, stderr)
	}
}

func TestRenewConnectsOnlyWhereTheFileAllowsIt(t *testing.T) {
	t.Setenv("PATH", t.TempDir()) // an attempt to connect would fail with another error
	file := writeFleet(t, smallFleet)
	if code, stdout, stderr := runOmen(t, "renew", "web3", "-f", file); code != exitOther || stdout != "" || !strings.Contains(stderr, "ssh = false") {
		t.Errorf("exit code %d: %s%s", code, stdout, stderr)
	}
	if code, _, stderr := runOmen(t, "renew", "web3", "web9", "-f", file); code != exitUsage || strings.Contains(stderr, "Renewing") {
		t.Errorf("exit code %d: %s", code, stderr)
	}
}

func TestCompletionOffersHosts(t *testing.T) {
	t.Chdir(filepath.Dir(writeFleet(t, smallFleet)))
	_, names, _ := runOmen(t, "complete-host")
	dir := t.TempDir()
	must.OK(t, os.WriteFile(filepath.Join(dir, "omen"), []byte("#!/bin/sh\n[ \"$*\" = complete-host ] && printf '"+names+"'\n"), 0o700))
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	clidoctest.ForEachShell(t, func(t *testing.T, shell string) {
		lines := []string{"omen host ", "omen renew w", "omen baseline promote ", "omen ca "}
		offered := clidoctest.Complete(t, shell, commandModel(t), lines)
		for _, line := range lines {
			if slices.Contains(offered[line], "web3") == (line == "omen ca ") {
				t.Errorf("%q offers %q", line, offered[line])
			}
		}
	})
}
