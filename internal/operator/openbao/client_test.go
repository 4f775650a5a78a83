// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"bytes"
	"encoding/json"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/util/errhint"
)

// The subtests share one real OpenBao server, and some of them also run the real bao CLI.
func TestClientAgainstRealServer(t *testing.T) {
	testenv.Require(t, baotest.OpenBao())
	c, err := baotest.Start(t.Context(), baotest.Config{Nodes: 1, RaftMultiplier: 2})
	must.OK(t, err)
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	admin, err := c.Nodes[0].AdminClient()
	must.OK(t, err)
	setOperatorEnv := func(t *testing.T) {
		t.Setenv("HOME", t.TempDir())
		t.Setenv("BAO_ADDR", c.Nodes[0].Address)
		t.Setenv("BAO_CACERT", c.CAFile)
		t.Setenv("BAO_TOKEN", "")
	}
	t.Run("token", func(t *testing.T) {
		setOperatorEnv(t)
		testTokenSources(t, admin.Token())
	})
	t.Run("trust", func(t *testing.T) {
		setOperatorEnv(t)
		testServerVerification(t)
	})
	t.Setenv("HOME", t.TempDir())
	t.Setenv("BAO_ADDR", c.Nodes[0].Address)
	t.Setenv("BAO_CACERT", c.CAFile)
	t.Setenv("BAO_TOKEN", admin.Token())
	server, err := connect(t)
	must.OK(t, err)
	t.Run("responses", func(t *testing.T) { testResponses(t, server) })
	t.Run("commands", func(t *testing.T) { testPrintedCommands(t, server) })
	t.Run("verified chains", func(t *testing.T) { testVerifiedChains(t, server, c.CAFile) })
	t.Run("namespaces", func(t *testing.T) { testNamespaces(t, server) })
}

func runBao(t *testing.T, stdin string, args ...string) string {
	t.Helper()
	testenv.Require(t, baotest.OpenBao())
	path, err := baotest.FindBao()
	must.OK(t, err)
	command := exec.CommandContext(t.Context(), path, args...)
	command.Stdin = strings.NewReader(stdin)
	out, err := command.CombinedOutput()
	if err != nil {
		t.Fatalf("bao %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

// testTokenSources checks that the client finds a token saved by "bao login", at BAO_TOKEN_PATH,
// and through a token helper.
func testTokenSources(t *testing.T, token string) {
	if _, err := connect(t); !strings.Contains(errhint.Of(err), "bao login") {
		t.Errorf("without a token: %v", err)
	}
	runBao(t, token, "login", "-no-print", "-")
	checkLoggedIn := func(source string) {
		t.Helper()
		server, err := connect(t)
		if err != nil {
			t.Fatalf("%s: %v", source, err)
		}
		if self, err := tryRead(server, "auth/token/lookup-self"); err != nil || self["id"] != token {
			t.Errorf("%s: logged in as %v: %v", source, self["display_name"], err)
		}
	}
	checkLoggedIn("after bao login")

	home := os.Getenv("HOME")
	saved := filepath.Join(home, "elsewhere")
	must.OK(t, os.Rename(filepath.Join(home, ".vault-token"), saved))
	t.Setenv("BAO_TOKEN_PATH", saved)
	checkLoggedIn("by BAO_TOKEN_PATH")

	t.Setenv("BAO_TOKEN_PATH", "")
	helper := filepath.Join(home, "helper")
	script := "#!/bin/sh\n[ \"$1\" = get ] && [ -n \"$BAO_ADDR\" ] && cat '" + saved + "'\n"
	must.OK(t, os.WriteFile(helper, []byte(script), 0o700))
	must.OK(t, os.WriteFile(filepath.Join(home, ".bao"), []byte("token_helper = \""+helper+"\"\n"), 0o600))
	if got := strings.TrimSpace(runBao(t, "", "print", "token")); got != token {
		t.Fatalf("bao itself finds the token %q", got)
	}
	checkLoggedIn("by a token helper")
}

func testServerVerification(t *testing.T) {
	for name, tc := range map[string]struct{ variable, value, hint string }{
		"skipped verification":                       {"BAO_SKIP_VERIFY", "1", "BAO_CACERT"},
		"skipped verification with Vault's variable": {"VAULT_SKIP_VERIFY", "true", "BAO_CACERT"},
		"no TLS":     {"BAO_ADDR", "http://127.0.0.1:8200", "https://"},
		"no address": {"BAO_ADDR", "bao.example.test", "https://"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv("BAO_TOKEN", "s.none")
			t.Setenv(tc.variable, tc.value)
			if _, err := connect(t); err == nil || !strings.Contains(errhint.Of(err), tc.hint) {
				t.Errorf("%v, hint %q", err, errhint.Of(err))
			}
		})
	}
	t.Setenv("BAO_TOKEN", "s.none")
	t.Setenv("BAO_CACERT", "")
	server, err := connect(t)
	must.OK(t, err)
	if _, err := tryRead(server, "auth/token/lookup-self"); err == nil || !strings.Contains(errhint.Of(err), "BAO_CACERT") || IsResponseError(err) {
		t.Errorf("untrusted server: %v, hint %q", err, errhint.Of(err))
	}
}

func testResponses(t *testing.T, server *Client) {
	if data, err := tryRead(server, "sys/policies/acl/none"); data != nil || err != nil {
		t.Errorf("missing record: %v, %v", data, err)
	}
	_, err := tryApply(server, Change{Verb: VerbWrite, Path: "sys/mounts/pki", Data: map[string]any{"type": "pki"}})
	must.OK(t, err)
	_, err = tryApply(server, Change{Verb: VerbWrite, Path: "pki/roles/p", Data: map[string]any{"key_tipe": "ec"}})
	if err == nil || !strings.Contains(err.Error(), "key_tipe") {
		t.Errorf("OpenBao ignored a field: %v", err)
	}
	keys := server.ListKeys("sys/policies/acl")
	if err := server.Err(); err != nil || !strings.Contains(strings.Join(keys, " "), "administrator") {
		t.Errorf("policies %v: %v", keys, err)
	}
	second := server.WithAddress(server.Address, "")
	must.OK(t, server.Err())
	if _, err := tryApply(second, Change{Verb: VerbWrite, Path: "sys/policies/acl/root", Data: map[string]any{"policy": "x"}}); !IsResponseError(err) || strings.Contains(err.Error(), "127.0.0.1") {
		t.Errorf("refused: %v", err)
	}
}

// testPrintedCommands checks that running the output of Change.String in a shell has the same
// effect as applying the change.
func testPrintedCommands(t *testing.T, server *Client) {
	policy := "path \"pki_int/sign/a\" {\n  capabilities = [\"update\"]\n}\n"
	role := map[string]any{
		"allowed_domains": []string{"a.example.test", "it's"}, "allow_ip_sans": false, "allowed_uri_sans": []string{}, "key_usage": []string{"DigitalSignature"},
		"ttl": "24h", "key_type": "ec", "key_bits": 256,
	}
	for _, c := range []Change{
		{Verb: VerbWrite, Path: "sys/policies/acl/%s", Data: map[string]any{"policy": policy}},
		{Verb: VerbWrite, Path: "sys/policies/acl/%s", Data: map[string]any{"policy": "/*\nEND\n*/\n" + policy}},
		{Verb: VerbWrite, Path: "pki/roles/%s", Data: role},
		{Verb: VerbPatch, Path: "pki/roles/%s", Data: map[string]any{"allowed_domains": []string{"a,b", "c"}}},
		{Verb: VerbPatch, Path: "pki/roles/%s", Data: map[string]any{"allowed_domains": []string{"c.example.test"}, "server_flag": false}},
	} {
		viaAPI, viaShell := c, c
		viaAPI.Path = strings.Replace(c.Path, "%s", "made", 1)
		viaShell.Path = strings.Replace(c.Path, "%s", "typed", 1)
		if _, err := tryApply(server, viaAPI); err != nil {
			t.Fatal(err)
		}
		runShell(t, viaShell.String())
		want, got := mustRead(t, server, viaAPI.Path), mustRead(t, server, viaShell.Path)
		for _, field := range []string{"name", "modified", "version"} {
			delete(want, field)
			delete(got, field)
		}
		if !reflect.DeepEqual(want, got) {
			t.Errorf("%s\ngot %s\nwant %s", viaShell, mustJSON(t, got), mustJSON(t, want))
		}
		runShell(t, Change{Verb: VerbDelete, Path: "sys/policies/acl/typed"}.String())
	}
}

func runShell(t *testing.T, script string) {
	t.Helper()
	testenv.Require(t, baotest.OpenBao())
	path, err := baotest.FindBao()
	must.OK(t, err)
	command := exec.CommandContext(t.Context(), "sh", "-e")
	command.Env = append(os.Environ(), "PATH="+filepath.Dir(path)+":"+os.Getenv("PATH"))
	command.Stdin = strings.NewReader(script + "\n")
	if out, err := command.CombinedOutput(); err != nil {
		t.Fatalf("%s\n%v\n%s", script, err, out)
	}
}

func mustRead(t *testing.T, server *Client, path string) map[string]any {
	t.Helper()
	data, err := tryRead(server, path)
	if err != nil || data == nil {
		t.Fatalf("read %s: %v, %v", path, data, err)
	}
	return data
}

func mustJSON(t *testing.T, value any) string {
	t.Helper()
	out, err := json.Marshal(value)
	must.OK(t, err)
	return string(out)
}

func testVerifiedChains(t *testing.T, server *Client, caFile string) {
	chains := server.VerifiedChains()
	must.OK(t, server.Err())
	ca, err := os.ReadFile(caFile)
	must.OK(t, err)
	last := chains[0][len(chains[0])-1]
	if !bytes.Contains(ca, []byte("BEGIN CERTIFICATE")) || last.Subject.CommonName != "cluster CA" {
		t.Errorf("the chain ends in %s", last.Subject)
	}
}

func testNamespaces(t *testing.T, server *Client) {
	if _, err := tryApply(server, Change{Verb: VerbWrite, Path: "sys/namespaces/team"}); err != nil {
		t.Fatal(err)
	}
	t.Setenv("BAO_NAMESPACE", "team")
	team, err := connect(t)
	must.OK(t, err)
	if _, err := tryRead(team, "sys/config/state/sanitized"); err == nil {
		t.Error("the server configuration is readable in a namespace")
	}
	if data, err := tryRead(team.WithNamespace(""), "sys/config/state/sanitized"); err != nil || data["plugin_directory"] == "" {
		t.Errorf("the root namespace: %v, %v", data, err)
	}
	if strings.Trim(team.Namespace, "/") != "team" || team.WithNamespace("").Namespace != "" {
		t.Errorf("namespaces %q and %q", team.Namespace, team.WithNamespace("").Namespace)
	}
}

// An endless response must not exhaust memory.
func TestResponseSizeIsLimited(t *testing.T) {
	c := connectToHandler(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		block := make([]byte, 1<<20)
		for {
			if _, err := w.Write(block); err != nil {
				return
			}
		}
	}))
	if _, err := tryRead(c, "endless"); err == nil || !strings.Contains(err.Error(), "longer than 64 MiB") {
		t.Error(err)
	}
}

// After a failed read, the client must send no more requests and must keep the first error.
func TestClientStopsAfterFirstError(t *testing.T) {
	var requests atomic.Int32
	c := connectToHandler(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		w.WriteHeader(http.StatusForbidden)
	}))
	c.Child().Read("optional")
	if c.Err() != nil {
		t.Fatal(c.Err())
	}
	c.WithNamespace("team").Host("web")
	c.Failf("", "host web does not exist")
	c.Child().Apply(Delete("anything"))
	c.WithAddress(c.Address, "").VerifiedChains()
	err := c.RunLocked(0, time.Minute, func(*Client) error { return nil })
	if !IsDenied(err) || !IsDenied(c.Err()) || requests.Load() != 2 {
		t.Errorf("%d requests: %v, %v", requests.Load(), err, c.Err())
	}
}

func TestOpenSelectsAuthMount(t *testing.T) {
	for mountNames, want := range map[string]string{"a tpm": "auth/tpm", "a": "auth/a", "": "", "a b": ""} {
		mounts := Mounts{"other/": {Type: "userpass"}}
		for name := range strings.FieldsSeq(mountNames) {
			mounts[name+"/"] = Mount{Type: "tpm"}
		}
		connectToHandler(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_ = json.NewEncoder(w).Encode(Fields{"data": Fields{"auth": mounts}})
		}))
		if c := Open(t.Context()); (c.Err() == nil) != (want != "") || want != "" && c.AuthPath != want {
			t.Errorf("of %q: %q, %v", mountNames, c.AuthPath, c.Err())
		}
	}
}

func connect(t *testing.T) (*Client, error) {
	c := Connect(t.Context())
	c.AuthPath = DefaultAuthPath
	return c, c.Err()
}

func tryRead(c *Client, path string) (Fields, error) {
	c = c.Child()
	return c.Read(path), c.Err()
}

func tryApply(c *Client, change Change) (Fields, error) {
	c = c.Child()
	return c.Apply(change), c.Err()
}
