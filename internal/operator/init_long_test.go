// SPDX-License-Identifier: Apache-2.0

//go:build long

package operator_test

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

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

// All subtests share one server, and each runs in a new namespace. The first subtest starts with a
// server on which the plugin is not installed.
func TestInitOnSingleNode(t *testing.T) {
	c, root := startCluster(t, 1)
	for _, tc := range []struct {
		name string
		test func(*testing.T, *baotest.Cluster, *openbao.Client)
	}{
		{"missing plugin binary", testMissingPluginBinary}, {"no address", testUnusableAddress}, {"commands", testPrintedCommands}, {"existing CA", testAdoptsExistingCA},
		{"wrong mount type", testWrongMountType}, {"self-issued certificate", testSelfIssuedListenerCertificate}, {"unknown CA", testUnknownCA}, {"changed address", testChangedAddress}, {"duplicate addresses", testDuplicateAddresses},
		{"denied", testResumesAfterDeniedWrite}, {"binary name", testPluginRegisteredByBinaryName}, {"sealed", testSealedServer},
		// These subtests run last, because they restart the server with a different configuration.
		{"no plugin directory", testNoPluginDirectory}, {"unreachable node", testUnreachableNode}, {"plain http", testPlainHTTP},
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
	response := bao.Apply(openbao.Write(path, data))
	must.OK(t, bao.Err())
	return response
}

// checkPlanFails checks that planning "omen init" fails with the given error text and hint.
func checkPlanFails(t *testing.T, bao *openbao.Client, opts setup.InitOptions, wantErr, wantHint string) {
	t.Helper()
	_, err := planInit(bao, opts)
	if err == nil || !strings.Contains(err.Error(), wantErr) || !strings.Contains(errhint.Of(err), wantHint) {
		t.Errorf("%v\nhint %q", err, errhint.Of(err))
	}
}

func testMissingPluginBinary(t *testing.T, c *baotest.Cluster, bao *openbao.Client) {
	checkPlanFails(t, bao, loopbackOptions(c), "the plugin is not registered", "--plugin FILE")
	opts := loopbackOptions(c)
	opts.PluginPath = builtPlugins[baseVersion].Binary
	_, err := runInit(bao, opts)
	if err == nil || !strings.Contains(err.Error(), "the plugin is not installed on") {
		t.Errorf("with a binary that no node has: %v", err)
	}
	installPlugin(t, c.Nodes[0], baseVersion)
}

func testUnusableAddress(t *testing.T, _ *baotest.Cluster, bao *openbao.Client) {
	checkPlanFails(t, bao, setup.InitOptions{}, "other hosts cannot reach", "--address")
	checkPlanFails(t, bao, setup.InitOptions{Addresses: []string{"http://bao.example.test:8200"}}, "https", "--address")
}

// testPrintedCommands runs the plan's commands in a shell, and checks that they complete the setup.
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
		t.Errorf("the role does not monitor boot states: %v, %v", role, err)
	}
	fleet := bao.Fleet()
	must.OK(t, bao.Err())
	if d := fleet.Document; d.Namespace != "commands" || d.Role != "omen" || d.PKI.Path != "pki_int" || d.KeylimeClients == nil {
		t.Errorf("document %+v", d)
	}
}

// testAdoptsExistingCA checks that "omen init" uses an existing CA whose root is in another mount,
// and leaves all other mounts unchanged.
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
	var descriptions []string
	for _, step := range plan.Steps {
		descriptions = append(descriptions, step.Description)
	}
	if !strings.Contains(strings.Join(descriptions, "\n"), "configure pki_int for all certificates that it issues") {
		t.Errorf("no step mentions pki_int: %q", descriptions)
	}
	must.OK(t, plan.Execute())
	fleet := bao.Fleet()
	must.OK(t, bao.Err())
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
	plan, err = planInit(bao, setup.InitOptions{})
	if err != nil || len(plan.Steps) > 0 {
		t.Errorf("second run without options: %v, %v", plan, err)
	}
}

// createExistingCA creates a CA by hand as docs/plugin/manual-setup.md describes, with a custom CRL
// expiry. It returns the root in PEM format.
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

// testWrongMountType checks that "omen init" rejects mounts of another type at the paths of the CA
// and of the auth method.
func testWrongMountType(t *testing.T, c *baotest.Cluster, bao *openbao.Client) {
	mustWrite(t, bao, "sys/mounts/pki_int", map[string]any{"type": "kv"})
	checkPlanFails(t, bao, loopbackOptions(c), "pki_int is a mount of type kv", "--pki")
	mustWrite(t, bao, "sys/auth/tpm", map[string]any{"type": "userpass"})
	checkPlanFails(t, bao, loopbackOptions(c), "is a mount of type userpass", "--auth-path")
}

// startTLSListener starts a fake OpenBao listener with the given certificate, and returns its URL.
// If certificate is nil, it uses httptest's certificate.
func startTLSListener(t *testing.T, certificate *tls.Certificate) string {
	t.Helper()
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusOK) }))
	if certificate != nil {
		s.TLS = &tls.Config{Certificates: []tls.Certificate{*certificate}}
	}
	s.Config.ErrorLog = log.New(io.Discard, "", 0) // some clients are expected to reject the certificate
	s.StartTLS()
	t.Cleanup(s.Close)
	return s.URL
}

// testSelfIssuedListenerCertificate checks that "omen init" rejects a listener whose short-lived
// certificate can be renewed only by a running OpenBao.
func testSelfIssuedListenerCertificate(t *testing.T, c *baotest.Cluster, bao *openbao.Client) {
	_, err := runInit(bao, loopbackOptions(c))
	must.OK(t, err)
	mustWrite(t, bao, "pki_int/roles/bao", map[string]any{"allow_any_name": true, "enforce_hostnames": false, "key_type": "ec", "ttl": "24h"})
	issued := mustWrite(t, bao, "pki_int/issue/bao", map[string]any{"common_name": "bao", "ip_sans": "127.0.0.1"})
	pair, err := tls.X509KeyPair([]byte(issued["certificate"].(string)+"\n"+issued["issuing_ca"].(string)), []byte(issued["private_key"].(string)))
	must.OK(t, err)
	fleet := bao.Fleet()
	must.OK(t, bao.Err())
	ca, err := os.ReadFile(c.CAFile)
	must.OK(t, err)
	bundle := filepath.Join(t.TempDir(), "ca.pem")
	must.OK(t, os.WriteFile(bundle, []byte(string(ca)+fleet.PKI.Root), 0o600))
	t.Setenv("BAO_CACERT", bundle)
	checkPlanFails(t, bao, setup.InitOptions{Addresses: []string{startTLSListener(t, &pair)}}, "no host can log in", "Do not let omen-agent renew it")
}

func testUnknownCA(t *testing.T, _ *baotest.Cluster, bao *openbao.Client) {
	checkPlanFails(t, bao, setup.InitOptions{Addresses: []string{startTLSListener(t, nil)}}, "unknown authority", "BAO_CACERT")
}

// testChangedAddress checks that a new address produces a new join document, and that the previous
// document is kept for join commands printed earlier.
func testChangedAddress(t *testing.T, c *baotest.Cluster, bao *openbao.Client) {
	first, err := runInit(bao, loopbackOptions(c))
	must.OK(t, err)
	opts := setup.InitOptions{Addresses: []string{startBalancer(t, c), c.Nodes[0].Address}}
	second, err := runInit(bao, opts)
	must.OK(t, err)
	if first.Digest == second.Digest || len(second.Addresses) != 2 || second.Revision == first.Revision {
		t.Errorf("%+v, then %+v", first, second)
	}
	old, err := tryRead(bao, "auth/tpm/join-document/"+first.Digest)
	must.OK(t, err)
	if joindoc.Digest([]byte(old["document"].(string))) != first.Digest {
		t.Error("the previous join document is gone")
	}
}

// testDuplicateAddresses checks that "omen init" replaces a join document that lists the same
// address several times. Hosts reject such a document.
func testDuplicateAddresses(t *testing.T, c *baotest.Cluster, bao *openbao.Client) {
	first, err := runInit(bao, loopbackOptions(c))
	must.OK(t, err)
	repeated := first.Document
	repeated.Addresses = slices.Repeat(repeated.Addresses, 3)
	encoded, err := repeated.Encode()
	must.OK(t, err)
	stored := mustWrite(t, bao, "auth/tpm/join-document", map[string]any{"document": string(encoded)})
	mustWrite(t, bao, "auth/tpm/fleet", map[string]any{"revision": first.Revision, "join_document": stored["sha256"]})
	fleet, err := runInit(bao, setup.InitOptions{})
	must.OK(t, err)
	if !slices.Equal(fleet.Addresses, c.Addresses()) {
		t.Errorf("hosts are given %q", fleet.Addresses)
	}
}

// testResumesAfterDeniedWrite runs "omen init" with a token that is denied one write. The error
// must name that write, the plan must count the completed steps, and a token with full access must
// be able to finish the rest.
func testResumesAfterDeniedWrite(t *testing.T, c *baotest.Cluster, bao *openbao.Client) {
	allowAll := `path "*" { capabilities = ["create", "read", "update", "patch", "delete", "list", "sudo"] }`
	mustWrite(t, bao.WithNamespace(""), "sys/policies/acl/all-but-one", map[string]any{
		"policy": allowAll + "\n" + `path "denied/auth/tpm/role/omen" { capabilities = ["read"] }`})
	root, err := c.Nodes[0].AdminClient()
	must.OK(t, err)
	token, err := root.Auth().Token().CreateWithContext(t.Context(), &api.TokenCreateRequest{Policies: []string{"all-but-one"}, TTL: "10m"})
	must.OK(t, err)
	t.Setenv("BAO_TOKEN", token.Auth.ClientToken)
	limited, err := connect(t)
	must.OK(t, err)
	p, err := planInit(limited, loopbackOptions(c))
	must.OK(t, err)
	err = p.Execute()
	if err == nil || !openbao.IsDenied(err) || !strings.Contains(errhint.Of(err), "bao token capabilities auth/tpm/role/omen") {
		t.Fatalf("%v\nhint %q", err, errhint.Of(err))
	}
	done := slices.IndexFunc(p.Steps, func(s *plan.Step) bool { return strings.HasPrefix(s.Description, "create the role omen") })
	if done < 1 || p.Done != done {
		t.Errorf("%d steps are done, want %d", p.Done, done)
	}
	remaining, err := planInit(bao, loopbackOptions(c))
	must.OK(t, err)
	if len(remaining.Steps) != len(p.Steps)-done {
		t.Errorf("%d of %d steps were done, and %d are left", done, len(p.Steps), len(remaining.Steps))
	}
	must.OK(t, remaining.Execute())
}

// testPluginRegisteredByBinaryName checks that "omen init" keeps the catalog name of a plugin that
// is registered under the name of its binary, even across an upgrade.
func testPluginRegisteredByBinaryName(t *testing.T, c *baotest.Cluster, bao *openbao.Client) {
	const name = "openbao-plugin-auth-tpm"
	digest, err := c.Nodes[0].InstallPlugin(builtPlugins[baseVersion])
	must.OK(t, err)
	mustWrite(t, bao.WithNamespace(""), "sys/plugins/catalog/auth/"+name, map[string]any{"sha256": digest, "command": builtPlugins[baseVersion].FileName, "version": baseVersion})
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
		t.Errorf("still missing: %s", s.Description)
	}
}

// testSealedServer checks the errors and hints for a sealed server.
func testSealedServer(t *testing.T, c *baotest.Cluster, bao *openbao.Client) {
	mustWrite(t, bao.WithNamespace(""), "sys/seal", nil)
	checkPlanFails(t, bao, loopbackOptions(c), "is sealed", "it uses auto-unseal")
	if _, err := tryRead(bao, "sys/auth"); !strings.Contains(errhint.Of(err), "unseal OpenBao") {
		t.Errorf("%v\nhint %q", err, errhint.Of(err))
	}
	must.OK(t, c.Nodes[0].Stop())
	must.OK(t, c.Nodes[0].Start(t.Context()))
	_, err := runInit(bao, loopbackOptions(c))
	must.OK(t, err)
}

// testNoPluginDirectory checks that "omen init" fails if the server has no plugin_directory, and
// succeeds after the operator has configured one.
func testNoPluginDirectory(t *testing.T, c *baotest.Cluster, bao *openbao.Client) {
	reconfigure(t, c.Nodes[0], func(text string) string { return strings.Replace(text, "plugin_directory", "# plugin_directory", 1) })
	checkPlanFails(t, bao, loopbackOptions(c), "no plugin directory", "plugin_directory = \"/usr/lib/openbao/plugins\"\n  systemctl restart openbao.service\nthen run the same command again")
	reconfigure(t, c.Nodes[0], func(text string) string { return strings.Replace(text, "# plugin_directory", "plugin_directory", 1) })
	_, err := runInit(bao, loopbackOptions(c))
	must.OK(t, err)
}

// testUnreachableNode uses a node whose api_addr is unreachable. Only steps that could crash that
// node require --plugin-installed.
func testUnreachableNode(t *testing.T, c *baotest.Cluster, bao *openbao.Client) {
	setAPIAddress(t, c.Nodes[0], "https://127.0.0.1:1")
	checkPlanFails(t, bao, loopbackOptions(c), "cannot check whether the plugin is installed on https://127.0.0.1:1", "--plugin-installed")
	opts := loopbackOptions(c)
	opts.PluginInstalled = true
	_, err := runInit(bao, opts)
	must.OK(t, err)
	plan, err := planInit(bao, setup.InitOptions{})
	if err != nil || len(plan.Steps) > 0 || len(plan.Notes) != 1 || !strings.Contains(plan.Notes[0], "cannot check whether the node") {
		t.Errorf("afterwards: %+v, %v", plan, err)
	}
}

// testPlainHTTP uses a node with a plain HTTP api_addr, as OpenBao's Helm chart configures it.
func testPlainHTTP(t *testing.T, c *baotest.Cluster, bao *openbao.Client) {
	setAPIAddress(t, c.Nodes[0], "http://127.0.0.1:1")
	if plan, err := planInit(bao, loopbackOptions(c)); err != nil || len(plan.Notes) != 1 || !strings.Contains(plan.Notes[0], "http://127.0.0.1:1 was not checked") {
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

// reconfigure edits a node's configuration file and restarts the node.
func reconfigure(t *testing.T, n *baotest.Node, edit func(string) string) {
	t.Helper()
	must.OK(t, n.Stop())
	path := filepath.Join(filepath.Dir(n.PluginDir()), "node.hcl")
	text, err := os.ReadFile(path)
	must.OK(t, err)
	must.OK(t, os.WriteFile(path, []byte(edit(string(text))), 0o600))
	must.OK(t, n.Start(t.Context()))
}
