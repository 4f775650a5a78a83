// SPDX-License-Identifier: Apache-2.0

//go:build long

package admin_test

import (
	"crypto/tls"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

// TestOneNode is what is proven on one server, each part in a namespace that is new. The
// first one begins with a server that knows nothing but its configuration.
func TestOneNode(t *testing.T) {
	c, root := start(t, 1)
	for _, part := range []struct {
		name string
		test func(*testing.T, *baotest.Cluster, *openbao.Client)
	}{
		{"no program", testNoProgram}, {"no address", testNoAddress}, {"typed", testTyped}, {"taken", testTaken},
		{"foreign", testForeign}, {"own certificate", testOwnCertificate}, {"unknown CA", testUnknownCA}, {"changed", testChanged}, {"repeated", testRepeated},
		{"denied", testDenied}, {"by program", testByProgram}, {"sealed", testSealed},
		{"no folder", testNoFolder}, {"no way", testNoWay}, {"plain http", testPlainHTTP}, // the last: they restart the server
	} {
		t.Run(part.name, func(t *testing.T) {
			namespace := strings.ReplaceAll(part.name, " ", "-")
			change(t, root, "sys/namespaces/"+namespace, nil)
			t.Setenv("BAO_NAMESPACE", namespace)
			server, err := connect(t)
			must.OK(t, err)
			part.test(t, c, server)
		})
	}
}

func change(t *testing.T, server *openbao.Client, path string, data map[string]any) map[string]any {
	t.Helper()
	answer, err := server.Make(openbao.Write(path, data)), server.Err()
	must.OK(t, err)
	return answer
}

// refuses wants an error, and a hint that says what to do.
func refuses(t *testing.T, server *openbao.Client, wish admin.Setup, says, hint string) {
	t.Helper()
	_, err := look(server, wish)
	if err == nil || !strings.Contains(err.Error(), says) || !strings.Contains(errhint.Of(err), hint) {
		t.Errorf("%v\nhint %q", err, errhint.Of(err))
	}
}

func testNoProgram(t *testing.T, c *baotest.Cluster, server *openbao.Client) {
	refuses(t, server, here(c), "does not know the plugin", "--plugin FILE")
	wish := here(c)
	wish.Program = built[version].Binary
	_, err := initialize(server, wish)
	if err == nil || !strings.Contains(err.Error(), "the plugin is not installed on") {
		t.Errorf("a program that no node has: %v", err)
	}
	install(t, c.Nodes[0], version)
}

func testNoAddress(t *testing.T, _ *baotest.Cluster, server *openbao.Client) {
	refuses(t, server, admin.Setup{}, "other hosts cannot reach", "--address")
	refuses(t, server, admin.Setup{Addresses: []string{"http://bao.example.test:8200"}}, "https", "--address")
}

// testTyped has a shell run what is printed: nothing is missing then.
func testTyped(t *testing.T, c *baotest.Cluster, server *openbao.Client) {
	wish := here(c)
	wish.Keylime = true
	plan, err := look(server, wish)
	must.OK(t, err)
	bao, err := baotest.FindBao()
	must.OK(t, err)
	command := exec.CommandContext(t.Context(), "sh", "-e")
	command.Env = append(os.Environ(), "PATH="+filepath.Dir(bao)+":"+os.Getenv("PATH"), "BAO_FORMAT=json")
	command.Stdin = strings.NewReader(strings.Join(plan.Commands(), "\n") + "\n")
	if out, err := command.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s\n%s", err, strings.Join(plan.Commands(), "\n"), out)
	}
	isReady(t, server, wish)
	role, err := tryRead(server, "auth/tpm/role/omen")
	if err != nil || role["secure_boot"] != "monitor" {
		t.Errorf("what hosts boot is not recorded: %v, %v", role, err)
	}
	fleet, err := server.Fleet(), server.Err()
	must.OK(t, err)
	if d := fleet.Document; d.Namespace != "typed" || d.Role != "omen" || d.PKI.Path != "pki_int" || d.KeylimeClients == nil {
		t.Errorf("document %+v", d)
	}
}

// testTaken takes a CA that is there, with its root in another mount, and leaves what it
// was not told to take.
func testTaken(t *testing.T, c *baotest.Cluster, server *openbao.Client) {
	root := haveCA(t, server)
	change(t, server, "sys/mounts/secret", map[string]any{"type": "kv"})
	others := func() map[string]any {
		mounts, err := tryRead(server, "sys/mounts")
		must.OK(t, err)
		delete(mounts, "pki_int/")
		return mounts
	}
	before := others()
	refuses(t, server, here(c), "pki_int", "--pki pki_int")

	wish := here(c)
	wish.PKI = "pki_int"
	plan, err := look(server, wish)
	must.OK(t, err)
	if words := plan.Steps[len(plan.Steps)-2].Words; !strings.HasPrefix(words, "in pki_int, for all certificates that it issues") {
		t.Errorf("it does not say that it changes pki_int, but: %s", words)
	}
	must.OK(t, plan.Do())
	fleet, err := server.Fleet(), server.Err()
	must.OK(t, err)
	if fleet.PKI.Path != "pki_int" || strings.TrimSpace(fleet.PKI.Root) != strings.TrimSpace(root) {
		t.Errorf("the document has %+v", fleet.PKI)
	}
	if after := others(); !reflect.DeepEqual(after, before) {
		t.Errorf("other mounts were\n%v\nand are\n%v", before, after)
	}
	issuer, err := tryRead(server, "pki_int/issuer/default")
	must.OK(t, err)
	crl, err := tryRead(server, "pki_int/config/crl")
	must.OK(t, err)
	if issuer["leaf_not_after_behavior"] != "truncate" || crl["auto_rebuild"] != true || crl["expiry"] != "100h" {
		t.Errorf("issuer %v, CRL %v", issuer["leaf_not_after_behavior"], crl)
	}
	if plan, err = look(server, admin.Setup{}); err != nil || len(plan.Steps) > 0 {
		t.Errorf("with nothing said the second time: %v, %v", plan, err)
	}
}

// haveCA is a CA as docs/auth-method.md has people make it, with a setting of their own.
func haveCA(t *testing.T, server *openbao.Client) (root string) {
	t.Helper()
	for _, mount := range []string{"corporate", "pki_int"} {
		change(t, server, "sys/mounts/"+mount, map[string]any{"type": "pki", "config": map[string]any{"max_lease_ttl": "87600h"}})
	}
	root = change(t, server, "corporate/root/generate/internal", map[string]any{"common_name": "Corporate Root CA", "ttl": "87600h"})["certificate"].(string)
	csr := change(t, server, "pki_int/intermediate/generate/internal", map[string]any{"common_name": "Corporate CA"})["csr"]
	signed := change(t, server, "corporate/root/sign-intermediate", map[string]any{"csr": csr, "common_name": "Corporate CA", "ttl": "43800h"})["certificate"]
	change(t, server, "pki_int/intermediate/set-signed", map[string]any{"certificate": signed})
	change(t, server, "pki_int/config/crl", map[string]any{"expiry": "100h"})
	return root
}

// testForeign takes no mount for a CA that is none, nor another method for its own.
func testForeign(t *testing.T, c *baotest.Cluster, server *openbao.Client) {
	change(t, server, "sys/mounts/pki_int", map[string]any{"type": "kv"})
	refuses(t, server, here(c), "pki_int is a mount of type kv", "--pki")
	change(t, server, "sys/auth/tpm", map[string]any{"type": "userpass"})
	refuses(t, server, here(c), "is a mount of type userpass", "--auth-path")
}

// listener is an address at which OpenBao shows another certificate.
func listener(t *testing.T, certificate *tls.Certificate) string {
	t.Helper()
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusOK) }))
	if certificate != nil {
		s.TLS = &tls.Config{Certificates: []tls.Certificate{*certificate}}
	}
	s.Config.ErrorLog = log.New(io.Discard, "", 0) // who does not believe it hangs up
	s.StartTLS()
	t.Cleanup(s.Close)
	return s.URL
}

// testOwnCertificate refuses to send hosts to a listener whose certificate only a running
// OpenBao can renew.
func testOwnCertificate(t *testing.T, c *baotest.Cluster, server *openbao.Client) {
	_, err := initialize(server, here(c))
	must.OK(t, err)
	change(t, server, "pki_int/roles/bao", map[string]any{"allow_any_name": true, "enforce_hostnames": false, "key_type": "ec", "ttl": "24h"})
	issued := change(t, server, "pki_int/issue/bao", map[string]any{"common_name": "bao", "ip_sans": "127.0.0.1"})
	pair, err := tls.X509KeyPair([]byte(issued["certificate"].(string)+"\n"+issued["issuing_ca"].(string)), []byte(issued["private_key"].(string)))
	must.OK(t, err)
	fleet, err := server.Fleet(), server.Err()
	must.OK(t, err)
	ca, err := os.ReadFile(c.CAFile)
	must.OK(t, err)
	both := filepath.Join(t.TempDir(), "ca.pem")
	must.OK(t, os.WriteFile(both, []byte(string(ca)+fleet.PKI.Root), 0o600))
	t.Setenv("BAO_CACERT", both)
	refuses(t, server, admin.Setup{Addresses: []string{listener(t, &pair)}}, "no host can log in", "must not renew it")
}

func testUnknownCA(t *testing.T, _ *baotest.Cluster, server *openbao.Client) {
	refuses(t, server, admin.Setup{Addresses: []string{listener(t, nil)}}, "unknown authority", "BAO_CACERT")
}

// testChanged has another document for another address; that of before stays for lines
// that people have printed.
func testChanged(t *testing.T, c *baotest.Cluster, server *openbao.Client) {
	first, err := initialize(server, here(c))
	must.OK(t, err)
	wish := admin.Setup{Addresses: []string{balance(t, c), c.Nodes[0].Address}}
	second, err := initialize(server, wish)
	must.OK(t, err)
	if first.Digest == second.Digest || len(second.Addresses) != 2 || second.Revision == first.Revision {
		t.Errorf("%+v, then %+v", first, second)
	}
	old, err := tryRead(server, "auth/tpm/join-document/"+first.Digest)
	must.OK(t, err)
	if joindoc.Digest([]byte(old["document"].(string))) != first.Digest {
		t.Error("the document of before is gone")
	}
}

// testRepeated replaces a document that names one address for each node behind it, which no
// host accepts.
func testRepeated(t *testing.T, c *baotest.Cluster, server *openbao.Client) {
	first, err := initialize(server, here(c))
	must.OK(t, err)
	repeated := first.Document
	repeated.Addresses = slices.Repeat(repeated.Addresses, 3)
	encoded, err := repeated.Encode()
	must.OK(t, err)
	stored := change(t, server, "auth/tpm/join-document", map[string]any{"document": string(encoded)})
	change(t, server, "auth/tpm/fleet", map[string]any{"revision": first.Revision, "join_document": stored["sha256"]})
	fleet, err := initialize(server, admin.Setup{})
	must.OK(t, err)
	if !slices.Equal(fleet.Addresses, c.Addresses()) {
		t.Errorf("hosts are given %q", fleet.Addresses)
	}
}

// testDenied types it as somebody who may do all but one write: it says which one, what is
// done, and goes on as somebody who may.
func testDenied(t *testing.T, c *baotest.Cluster, server *openbao.Client) {
	everything := `path "*" { capabilities = ["create", "read", "update", "patch", "delete", "list", "sudo"] }`
	change(t, server.In(""), "sys/policies/acl/all-but-one", map[string]any{
		"policy": everything + "\n" + `path "denied/auth/tpm/role/omen" { capabilities = ["read"] }`})
	root, err := c.Nodes[0].Admin()
	must.OK(t, err)
	token, err := root.Auth().Token().CreateWithContext(t.Context(), &api.TokenCreateRequest{Policies: []string{"all-but-one"}, TTL: "10m"})
	must.OK(t, err)
	t.Setenv("BAO_TOKEN", token.Auth.ClientToken)
	limited, err := connect(t)
	must.OK(t, err)
	plan, err := look(limited, here(c))
	must.OK(t, err)
	err = plan.Do()
	if err == nil || !openbao.Denied(err) || !strings.Contains(errhint.Of(err), "bao token capabilities auth/tpm/role/omen") {
		t.Fatalf("%v\nhint %q", err, errhint.Of(err))
	}
	done := slices.IndexFunc(plan.Steps, func(s *admin.Step) bool { return strings.HasPrefix(s.Words, "create the role omen") })
	if done < 1 || plan.Done != done {
		t.Errorf("%d steps are done, want %d", plan.Done, done)
	}
	left, err := look(server, here(c))
	must.OK(t, err)
	if len(left.Steps) != len(plan.Steps)-done {
		t.Errorf("%d of %d steps were done, and %d are left", done, len(plan.Steps), len(left.Steps))
	}
	must.OK(t, left.Do())
}

// testByProgram has OpenBao know the plugin by the name of its program, and keeps it so.
func testByProgram(t *testing.T, c *baotest.Cluster, server *openbao.Client) {
	const name = "openbao-plugin-auth-tpm"
	digest, err := c.Nodes[0].Place(built[version])
	must.OK(t, err)
	change(t, server.In(""), "sys/plugins/catalog/auth/"+name, map[string]any{"sha256": digest, "command": built[version].File, "version": version})
	change(t, server, "sys/auth/tpm", map[string]any{"type": name, "plugin_version": version})
	_, err = initialize(server, here(c))
	must.OK(t, err)

	install(t, c.Nodes[0], later)
	_, err = initialize(server, here(c))
	must.OK(t, err)
	mount, err := tryRead(server, "sys/auth/tpm")
	must.OK(t, err)
	if mount["type"] != name || mount["running_plugin_version"] != later {
		t.Errorf("the mount is %v", mount)
	}
	plan, err := look(server, here(c))
	must.OK(t, err)
	for _, s := range plan.Steps {
		t.Errorf("still missing: %s", s.Words)
	}
}

// testSealed is a server that nobody has unsealed.
func testSealed(t *testing.T, c *baotest.Cluster, server *openbao.Client) {
	change(t, server.In(""), "sys/seal", nil)
	refuses(t, server, here(c), "is sealed", "restart it")
	if _, err := tryRead(server, "sys/auth"); !strings.Contains(errhint.Of(err), "unseal it") {
		t.Errorf("%v\nhint %q", err, errhint.Of(err))
	}
	must.OK(t, c.Nodes[0].Stop())
	must.OK(t, c.Nodes[0].Start(t.Context()))
	_, err := initialize(server, here(c))
	must.OK(t, err)
}

// testNoFolder is a server whose configuration names no plugin directory: only a person
// can change that, and then it goes on.
func testNoFolder(t *testing.T, c *baotest.Cluster, server *openbao.Client) {
	configure(t, c.Nodes[0], func(text string) string { return strings.Replace(text, "plugin_directory", "# plugin_directory", 1) })
	refuses(t, server, here(c), "no plugin directory", "plugin_directory = \"/usr/lib/openbao/plugins\"\n  systemctl restart openbao.service\nthen run omen init again")
	configure(t, c.Nodes[0], func(text string) string { return strings.Replace(text, "# plugin_directory", "plugin_directory", 1) })
	_, err := initialize(server, here(c))
	must.OK(t, err)
}

// testNoWay is a node whose address for clients cannot be used from here. Only what could stop
// it needs the operator's word that it has the plugin.
func testNoWay(t *testing.T, c *baotest.Cluster, server *openbao.Client) {
	setAPIAddress(t, c.Nodes[0], "https://127.0.0.1:1")
	refuses(t, server, here(c), "cannot ask https://127.0.0.1:1", "--plugin-installed")
	wish := here(c)
	wish.Installed = true
	_, err := initialize(server, wish)
	must.OK(t, err)
	plan, err := look(server, admin.Setup{})
	if err != nil || len(plan.Steps) > 0 || len(plan.Notes) != 1 || !strings.Contains(plan.Notes[0], "cannot ask") {
		t.Errorf("afterwards: %+v, %v", plan, err)
	}
}

// testPlainHTTP is a node as OpenBao's Helm chart sets it up.
func testPlainHTTP(t *testing.T, c *baotest.Cluster, server *openbao.Client) {
	setAPIAddress(t, c.Nodes[0], "http://127.0.0.1:1")
	if plan, err := look(server, here(c)); err != nil || len(plan.Notes) != 1 || !strings.Contains(plan.Notes[0], "http://127.0.0.1:1 is not checked") {
		t.Fatalf("%+v, %v", plan, err)
	}
	_, err := initialize(server, here(c))
	must.OK(t, err)
}

func setAPIAddress(t *testing.T, n *baotest.Node, address string) {
	t.Helper()
	configure(t, n, func(text string) string {
		return regexp.MustCompile(`(?m)^api_addr.*`).ReplaceAllString(text, `api_addr = "`+address+`"`)
	})
}

// configure changes a server's configuration and restarts it.
func configure(t *testing.T, n *baotest.Node, edit func(string) string) {
	t.Helper()
	must.OK(t, n.Stop())
	path := filepath.Join(filepath.Dir(n.PluginFolder()), "node.hcl")
	text, err := os.ReadFile(path)
	must.OK(t, err)
	must.OK(t, os.WriteFile(path, []byte(edit(string(text))), 0o600))
	must.OK(t, n.Start(t.Context()))
}
