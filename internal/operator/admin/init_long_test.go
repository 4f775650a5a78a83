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

// TestInitOnSingleNode is what is proven on one server, each part in a namespace that is new. The
// first one begins with a server that knows nothing but its configuration.
func TestInitOnSingleNode(t *testing.T) {
	c, root := startCluster(t, 1)
	for _, tc := range []struct {
		name string
		test func(*testing.T, *baotest.Cluster, *openbao.Client)
	}{
		{"no program", testMissingPluginBinary}, {"no address", testUnusableAddress}, {"typed", testPrintedCommands}, {"taken", testAdoptsExistingCA},
		{"foreign", testWrongMountType}, {"own certificate", testSelfIssuedListenerCertificate}, {"unknown CA", testUnknownCA}, {"changed", testChangedAddress}, {"repeated", testDuplicateAddresses},
		{"denied", testResumesAfterDeniedWrite}, {"by program", testPluginRegisteredByBinaryName}, {"sealed", testSealedServer},
		{"no folder", testNoPluginDirectory}, {"no way", testUnreachableNode}, {"plain http", testPlainHTTP}, // the last: they restart the server
	} {
		t.Run(tc.name, func(t *testing.T) {
			namespace := strings.ReplaceAll(tc.name, " ", "-")
			mustWrite(t, root, "sys/namespaces/"+namespace, nil)
			t.Setenv("BAO_NAMESPACE", namespace)
			bao, err := connect(t)
			must.OK(t, err)
			tc.test(t, c, bao)
		})
	}
}

func mustWrite(t *testing.T, bao *openbao.Client, path string, data map[string]any) map[string]any {
	t.Helper()
	response, err := bao.Make(openbao.Write(path, data)), bao.Err()
	must.OK(t, err)
	return response
}

// checkPlanFails wants an error, and a hint that says what to do.
func checkPlanFails(t *testing.T, bao *openbao.Client, opts admin.Setup, wantErr, wantHint string) {
	t.Helper()
	_, err := planInit(bao, opts)
	if err == nil || !strings.Contains(err.Error(), wantErr) || !strings.Contains(errhint.Of(err), wantHint) {
		t.Errorf("%v\nhint %q", err, errhint.Of(err))
	}
}

func testMissingPluginBinary(t *testing.T, c *baotest.Cluster, bao *openbao.Client) {
	checkPlanFails(t, bao, loopbackOptions(c), "does not know the plugin", "--plugin FILE")
	opts := loopbackOptions(c)
	opts.Program = builtPlugins[baseVersion].Binary
	_, err := runInit(bao, opts)
	if err == nil || !strings.Contains(err.Error(), "the plugin is not installed on") {
		t.Errorf("a program that no node has: %v", err)
	}
	installPlugin(t, c.Nodes[0], baseVersion)
}

func testUnusableAddress(t *testing.T, _ *baotest.Cluster, bao *openbao.Client) {
	checkPlanFails(t, bao, admin.Setup{}, "other hosts cannot reach", "--address")
	checkPlanFails(t, bao, admin.Setup{Addresses: []string{"http://bao.example.test:8200"}}, "https", "--address")
}

// testPrintedCommands has a shell run what is printed: nothing is missing then.
func testPrintedCommands(t *testing.T, c *baotest.Cluster, bao *openbao.Client) {
	opts := loopbackOptions(c)
	opts.Keylime = true
	plan, err := planInit(bao, opts)
	must.OK(t, err)
	baoPath, err := baotest.FindBao()
	must.OK(t, err)
	command := exec.CommandContext(t.Context(), "sh", "-e")
	command.Env = append(os.Environ(), "PATH="+filepath.Dir(baoPath)+":"+os.Getenv("PATH"), "BAO_FORMAT=json")
	command.Stdin = strings.NewReader(strings.Join(plan.Commands(), "\n") + "\n")
	if out, err := command.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s\n%s", err, strings.Join(plan.Commands(), "\n"), out)
	}
	checkInitComplete(t, bao, opts)
	role, err := tryRead(bao, "auth/tpm/role/omen")
	if err != nil || role["secure_boot"] != "monitor" {
		t.Errorf("what hosts boot is not recorded: %v, %v", role, err)
	}
	fleet, err := bao.Fleet(), bao.Err()
	must.OK(t, err)
	if d := fleet.Document; d.Namespace != "typed" || d.Role != "omen" || d.PKI.Path != "pki_int" || d.KeylimeClients == nil {
		t.Errorf("document %+v", d)
	}
}

// testAdoptsExistingCA takes a CA that is there, with its root in another mount, and leaves what it
// was not told to take.
func testAdoptsExistingCA(t *testing.T, c *baotest.Cluster, bao *openbao.Client) {
	root := createExistingCA(t, bao)
	mustWrite(t, bao, "sys/mounts/secret", map[string]any{"type": "kv"})
	otherMounts := func() map[string]any {
		mounts, err := tryRead(bao, "sys/mounts")
		must.OK(t, err)
		delete(mounts, "pki_int/")
		return mounts
	}
	before := otherMounts()
	checkPlanFails(t, bao, loopbackOptions(c), "pki_int", "--pki pki_int")

	opts := loopbackOptions(c)
	opts.PKI = "pki_int"
	plan, err := planInit(bao, opts)
	must.OK(t, err)
	if description := plan.Steps[len(plan.Steps)-2].Words; !strings.HasPrefix(description, "in pki_int, for all certificates that it issues") {
		t.Errorf("it does not say that it changes pki_int, but: %s", description)
	}
	must.OK(t, plan.Do())
	fleet, err := bao.Fleet(), bao.Err()
	must.OK(t, err)
	if fleet.PKI.Path != "pki_int" || strings.TrimSpace(fleet.PKI.Root) != strings.TrimSpace(root) {
		t.Errorf("the document has %+v", fleet.PKI)
	}
	if after := otherMounts(); !reflect.DeepEqual(after, before) {
		t.Errorf("other mounts were\n%v\nand are\n%v", before, after)
	}
	issuer, err := tryRead(bao, "pki_int/issuer/default")
	must.OK(t, err)
	crl, err := tryRead(bao, "pki_int/config/crl")
	must.OK(t, err)
	if issuer["leaf_not_after_behavior"] != "truncate" || crl["auto_rebuild"] != true || crl["expiry"] != "100h" {
		t.Errorf("issuer %v, CRL %v", issuer["leaf_not_after_behavior"], crl)
	}
	if plan, err = planInit(bao, admin.Setup{}); err != nil || len(plan.Steps) > 0 {
		t.Errorf("with nothing said the second time: %v, %v", plan, err)
	}
}

// createExistingCA is a CA as docs/auth-method.md has people make it, with a setting of their own.
func createExistingCA(t *testing.T, bao *openbao.Client) (root string) {
	t.Helper()
	for _, mount := range []string{"corporate", "pki_int"} {
		mustWrite(t, bao, "sys/mounts/"+mount, map[string]any{"type": "pki", "config": map[string]any{"max_lease_ttl": "87600h"}})
	}
	root = mustWrite(t, bao, "corporate/root/generate/internal", map[string]any{"common_name": "Corporate Root CA", "ttl": "87600h"})["certificate"].(string)
	csr := mustWrite(t, bao, "pki_int/intermediate/generate/internal", map[string]any{"common_name": "Corporate CA"})["csr"]
	signed := mustWrite(t, bao, "corporate/root/sign-intermediate", map[string]any{"csr": csr, "common_name": "Corporate CA", "ttl": "43800h"})["certificate"]
	mustWrite(t, bao, "pki_int/intermediate/set-signed", map[string]any{"certificate": signed})
	mustWrite(t, bao, "pki_int/config/crl", map[string]any{"expiry": "100h"})
	return root
}

// testWrongMountType takes no mount for a CA that is none, nor another method for its own.
func testWrongMountType(t *testing.T, c *baotest.Cluster, bao *openbao.Client) {
	mustWrite(t, bao, "sys/mounts/pki_int", map[string]any{"type": "kv"})
	checkPlanFails(t, bao, loopbackOptions(c), "pki_int is a mount of type kv", "--pki")
	mustWrite(t, bao, "sys/auth/tpm", map[string]any{"type": "userpass"})
	checkPlanFails(t, bao, loopbackOptions(c), "is a mount of type userpass", "--auth-path")
}

// startTLSListener is an address at which OpenBao shows another certificate.
func startTLSListener(t *testing.T, certificate *tls.Certificate) string {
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

// testSelfIssuedListenerCertificate refuses to send hosts to a listener whose certificate only a running
// OpenBao can renew.
func testSelfIssuedListenerCertificate(t *testing.T, c *baotest.Cluster, bao *openbao.Client) {
	_, err := runInit(bao, loopbackOptions(c))
	must.OK(t, err)
	mustWrite(t, bao, "pki_int/roles/bao", map[string]any{"allow_any_name": true, "enforce_hostnames": false, "key_type": "ec", "ttl": "24h"})
	issued := mustWrite(t, bao, "pki_int/issue/bao", map[string]any{"common_name": "bao", "ip_sans": "127.0.0.1"})
	pair, err := tls.X509KeyPair([]byte(issued["certificate"].(string)+"\n"+issued["issuing_ca"].(string)), []byte(issued["private_key"].(string)))
	must.OK(t, err)
	fleet, err := bao.Fleet(), bao.Err()
	must.OK(t, err)
	ca, err := os.ReadFile(c.CAFile)
	must.OK(t, err)
	bundle := filepath.Join(t.TempDir(), "ca.pem")
	must.OK(t, os.WriteFile(bundle, []byte(string(ca)+fleet.PKI.Root), 0o600))
	t.Setenv("BAO_CACERT", bundle)
	checkPlanFails(t, bao, admin.Setup{Addresses: []string{startTLSListener(t, &pair)}}, "no host can log in", "must not renew it")
}

func testUnknownCA(t *testing.T, _ *baotest.Cluster, bao *openbao.Client) {
	checkPlanFails(t, bao, admin.Setup{Addresses: []string{startTLSListener(t, nil)}}, "unknown authority", "BAO_CACERT")
}

// testChangedAddress has another document for another address; that of before stays for lines
// that people have printed.
func testChangedAddress(t *testing.T, c *baotest.Cluster, bao *openbao.Client) {
	first, err := runInit(bao, loopbackOptions(c))
	must.OK(t, err)
	opts := admin.Setup{Addresses: []string{startBalancer(t, c), c.Nodes[0].Address}}
	second, err := runInit(bao, opts)
	must.OK(t, err)
	if first.Digest == second.Digest || len(second.Addresses) != 2 || second.Revision == first.Revision {
		t.Errorf("%+v, then %+v", first, second)
	}
	old, err := tryRead(bao, "auth/tpm/join-document/"+first.Digest)
	must.OK(t, err)
	if joindoc.Digest([]byte(old["document"].(string))) != first.Digest {
		t.Error("the document of before is gone")
	}
}

// testDuplicateAddresses replaces a document that names one address for each node behind it, which no
// host accepts.
func testDuplicateAddresses(t *testing.T, c *baotest.Cluster, bao *openbao.Client) {
	first, err := runInit(bao, loopbackOptions(c))
	must.OK(t, err)
	repeated := first.Document
	repeated.Addresses = slices.Repeat(repeated.Addresses, 3)
	encoded, err := repeated.Encode()
	must.OK(t, err)
	stored := mustWrite(t, bao, "auth/tpm/join-document", map[string]any{"document": string(encoded)})
	mustWrite(t, bao, "auth/tpm/fleet", map[string]any{"revision": first.Revision, "join_document": stored["sha256"]})
	fleet, err := runInit(bao, admin.Setup{})
	must.OK(t, err)
	if !slices.Equal(fleet.Addresses, c.Addresses()) {
		t.Errorf("hosts are given %q", fleet.Addresses)
	}
}

// testResumesAfterDeniedWrite types it as somebody who may do all but one write: it says which one, what is
// done, and goes on as somebody who may.
func testResumesAfterDeniedWrite(t *testing.T, c *baotest.Cluster, bao *openbao.Client) {
	allowAll := `path "*" { capabilities = ["create", "read", "update", "patch", "delete", "list", "sudo"] }`
	mustWrite(t, bao.In(""), "sys/policies/acl/all-but-one", map[string]any{
		"policy": allowAll + "\n" + `path "denied/auth/tpm/role/omen" { capabilities = ["read"] }`})
	root, err := c.Nodes[0].Admin()
	must.OK(t, err)
	token, err := root.Auth().Token().CreateWithContext(t.Context(), &api.TokenCreateRequest{Policies: []string{"all-but-one"}, TTL: "10m"})
	must.OK(t, err)
	t.Setenv("BAO_TOKEN", token.Auth.ClientToken)
	limited, err := connect(t)
	must.OK(t, err)
	plan, err := planInit(limited, loopbackOptions(c))
	must.OK(t, err)
	err = plan.Do()
	if err == nil || !openbao.Denied(err) || !strings.Contains(errhint.Of(err), "bao token capabilities auth/tpm/role/omen") {
		t.Fatalf("%v\nhint %q", err, errhint.Of(err))
	}
	done := slices.IndexFunc(plan.Steps, func(s *admin.Step) bool { return strings.HasPrefix(s.Words, "create the role omen") })
	if done < 1 || plan.Done != done {
		t.Errorf("%d steps are done, want %d", plan.Done, done)
	}
	remaining, err := planInit(bao, loopbackOptions(c))
	must.OK(t, err)
	if len(remaining.Steps) != len(plan.Steps)-done {
		t.Errorf("%d of %d steps were done, and %d are left", done, len(plan.Steps), len(remaining.Steps))
	}
	must.OK(t, remaining.Do())
}

// testPluginRegisteredByBinaryName has OpenBao know the plugin by the name of its program, and keeps it so.
func testPluginRegisteredByBinaryName(t *testing.T, c *baotest.Cluster, bao *openbao.Client) {
	const name = "openbao-plugin-auth-tpm"
	digest, err := c.Nodes[0].Place(builtPlugins[baseVersion])
	must.OK(t, err)
	mustWrite(t, bao.In(""), "sys/plugins/catalog/auth/"+name, map[string]any{"sha256": digest, "command": builtPlugins[baseVersion].File, "version": baseVersion})
	mustWrite(t, bao, "sys/auth/tpm", map[string]any{"type": name, "plugin_version": baseVersion})
	_, err = runInit(bao, loopbackOptions(c))
	must.OK(t, err)

	installPlugin(t, c.Nodes[0], nextVersion)
	_, err = runInit(bao, loopbackOptions(c))
	must.OK(t, err)
	mount, err := tryRead(bao, "sys/auth/tpm")
	must.OK(t, err)
	if mount["type"] != name || mount["running_plugin_version"] != nextVersion {
		t.Errorf("the mount is %v", mount)
	}
	plan, err := planInit(bao, loopbackOptions(c))
	must.OK(t, err)
	for _, s := range plan.Steps {
		t.Errorf("still missing: %s", s.Words)
	}
}

// testSealedServer is a server that nobody has unsealed.
func testSealedServer(t *testing.T, c *baotest.Cluster, bao *openbao.Client) {
	mustWrite(t, bao.In(""), "sys/seal", nil)
	checkPlanFails(t, bao, loopbackOptions(c), "is sealed", "restart it")
	if _, err := tryRead(bao, "sys/auth"); !strings.Contains(errhint.Of(err), "unseal it") {
		t.Errorf("%v\nhint %q", err, errhint.Of(err))
	}
	must.OK(t, c.Nodes[0].Stop())
	must.OK(t, c.Nodes[0].Start(t.Context()))
	_, err := runInit(bao, loopbackOptions(c))
	must.OK(t, err)
}

// testNoPluginDirectory is a server whose configuration names no plugin directory: only a person
// can change that, and then it goes on.
func testNoPluginDirectory(t *testing.T, c *baotest.Cluster, bao *openbao.Client) {
	reconfigure(t, c.Nodes[0], func(text string) string { return strings.Replace(text, "plugin_directory", "# plugin_directory", 1) })
	checkPlanFails(t, bao, loopbackOptions(c), "no plugin directory", "plugin_directory = \"/usr/lib/openbao/plugins\"\n  systemctl restart openbao.service\nthen run omen init again")
	reconfigure(t, c.Nodes[0], func(text string) string { return strings.Replace(text, "# plugin_directory", "plugin_directory", 1) })
	_, err := runInit(bao, loopbackOptions(c))
	must.OK(t, err)
}

// testUnreachableNode is a node whose address for clients cannot be used from here. Only what could stop
// it needs the operator's word that it has the plugin.
func testUnreachableNode(t *testing.T, c *baotest.Cluster, bao *openbao.Client) {
	setAPIAddress(t, c.Nodes[0], "https://127.0.0.1:1")
	checkPlanFails(t, bao, loopbackOptions(c), "cannot ask https://127.0.0.1:1", "--plugin-installed")
	opts := loopbackOptions(c)
	opts.Installed = true
	_, err := runInit(bao, opts)
	must.OK(t, err)
	plan, err := planInit(bao, admin.Setup{})
	if err != nil || len(plan.Steps) > 0 || len(plan.Notes) != 1 || !strings.Contains(plan.Notes[0], "cannot ask") {
		t.Errorf("afterwards: %+v, %v", plan, err)
	}
}

// testPlainHTTP is a node as OpenBao's Helm chart sets it up.
func testPlainHTTP(t *testing.T, c *baotest.Cluster, bao *openbao.Client) {
	setAPIAddress(t, c.Nodes[0], "http://127.0.0.1:1")
	if plan, err := planInit(bao, loopbackOptions(c)); err != nil || len(plan.Notes) != 1 || !strings.Contains(plan.Notes[0], "http://127.0.0.1:1 is not checked") {
		t.Fatalf("%+v, %v", plan, err)
	}
	_, err := runInit(bao, loopbackOptions(c))
	must.OK(t, err)
}

func setAPIAddress(t *testing.T, n *baotest.Node, address string) {
	t.Helper()
	reconfigure(t, n, func(text string) string {
		return regexp.MustCompile(`(?m)^api_addr.*`).ReplaceAllString(text, `api_addr = "`+address+`"`)
	})
}

// reconfigure changes a server's configuration and restarts it.
func reconfigure(t *testing.T, n *baotest.Node, edit func(string) string) {
	t.Helper()
	must.OK(t, n.Stop())
	path := filepath.Join(filepath.Dir(n.PluginFolder()), "node.hcl")
	text, err := os.ReadFile(path)
	must.OK(t, err)
	must.OK(t, os.WriteFile(path, []byte(edit(string(text))), 0o600))
	must.OK(t, n.Start(t.Context()))
}
