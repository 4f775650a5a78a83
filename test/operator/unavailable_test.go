// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"encoding/pem"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

// fleetCommands returns a command line for each command that reads or changes the fleet.
func fleetCommands(t *testing.T) (lines [][]string) {
	t.Helper()
	file := fleetFile(t, "[host.web]\nnginx = \"web.example.test\"\n")
	for _, line := range []string{
		"hosts", "hosts --problems", "host web", "pending", "release", "join-line nginx", "import -f -", "ca",
		"plan -f " + file, "apply --prune -y -f " + file, "remove web -y", "quarantine web --revoke -y", "quarantine web* -y", "enable web -y",
	} {
		lines = append(lines, strings.Fields(line))
	}
	return lines
}

func TestCommandsFailWhilePluginIsNotLoaded(t *testing.T) {
	own, err := fleettest.Start(t.Context())
	must.OK(t, err)
	t.Cleanup(func() { must.OK(t, own.Close()) })
	f := own.New(t)
	f.Ready()
	storePolicies(t, f)
	f.Enrol("web", "nginx", "web.example.test").Renew(fleettest.PKI, "web.nginx", "web.example.test")
	f.BreakPlugin()

	for _, args := range fleetCommands(t) {
		types(t, "", args...).ends(3, "hint: OpenBao has not loaded the plugin.*: omen audit")
	}
	if f.Read(fleettest.PKI+"/roles/web.nginx") == nil || f.Read("sys/policies/acl/omen-host-web") == nil {
		t.Error("the role or the policy of the host was deleted")
	}
	types(t, "", "audit").ends(10, "no host can log in while it is the active node", "note: .* (not checked|skipped), because .* the plugin")

	// omen init uses such a client, and must get far enough to repair the plugin.
	bao := openbao.Connect(t.Context())
	bao.Auth = fleettest.Auth
	bao.Fleet()
	bao.Config()
	must.OK(t, bao.Err())

	types(t, "", "status").ends(10, "problem +The plugin of auth/tpm is not loaded")
	t.Setenv("BAO_TOKEN", f.Token("omen-on-call"))
	types(t, "", "hosts", "--problems").ends(3, "has not loaded the plugin")
	t.Setenv("BAO_TOKEN", f.Token("omen-operator"))
	types(t, "", "audit").ends(10, "the plugin of auth/tpm")
}

func TestCommandsFailInWrongNamespace(t *testing.T) {
	f := server.New(t)
	f.Write("sys/namespaces/empty", nil)
	commands := append(fleetCommands(t), []string{"audit"})
	t.Setenv("BAO_NAMESPACE", f.Namespace+"/empty")
	for _, args := range commands {
		types(t, "", args...).ends(1, "no auth method of type tpm")
	}
	t.Setenv("BAO_NAMESPACE", "misspelled")
	for _, args := range append(commands, []string{"init", "--policies"}) {
		types(t, "", args...).ends(1, `OpenBao has no namespace "misspelled"`)
	}
}

func TestMissingPKIMountIsNoAllClear(t *testing.T) {
	f := server.New(t)
	document := f.Ready()
	storePolicies(t, f)
	f.Write("sys/policies/acl/partial", map[string]any{"policy": releasedOnCall + `path "` + fleettest.Clients + `/roles/*" { capabilities = ["list"] }`})
	serial := f.Enrol("web", "nginx", "web.example.test").Renew(fleettest.PKI, "web.nginx", "web.example.test")
	reportServed(f, "web", document, "nginx", serial)
	file := fleetFile(t, "[host.web]\nnginx = \"web.example.test\"\n")
	types(t, "", "apply", "--no-ssh", "-y", "-f", file).ends(0)
	types(t, "", "hosts", "--problems").ends(0, "^$")
	f.Delete("sys/mounts/" + fleettest.PKI)

	const missing = "the fleet's PKI mount pki_int is not mounted"
	types(t, "", "hosts", "--problems").ends(1, missing)
	types(t, "", "hosts", "--ends-within", "1h").ends(1, missing)
	types(t, "", "hosts").ends(0, "(?m)^web +active", missing)
	types(t, "", "host", "web").ends(0, missing)
	types(t, "", "import", "-f", "-").ends(1, "^omen: error: "+missing)
	types(t, "", "audit").ends(10, missing)
	types(t, "", "ca").ends(1, "pki_int has no CA")
	types(t, "", "apply", "--prune", "-y", "-f", file).ends(1, "pki_int has no CA")

	t.Run("token that may not read the join document", func(t *testing.T) {
		t.Setenv("BAO_TOKEN", f.Token("partial"))
		types(t, "", "hosts", "--problems").ends(10, "web +The host reports certificates, but has no PKI role")
		types(t, "", "quarantine", "web", "--revoke", "-y").ends(10, "not revoked: the certificates that web reports")
	})
	types(t, "", "quarantine", "web", "--revoke", "-y").ends(10, "not revoked: .*"+missing)
	types(t, "", "remove", "web", "-y").ends(0, "note: PKI roles may be left behind: "+missing)
}

func TestTokenWithoutPKIAccessGetsNoAllClear(t *testing.T) {
	f := server.New(t)
	f.Enrol("web", "nginx", "web.example.test").LogIn()
	f.Write("sys/policies/acl/monitor", map[string]any{"policy": `path "auth/tpm/hosts/detailed" { capabilities = ["list"] }`})
	t.Setenv("BAO_TOKEN", f.Token("monitor"))
	types(t, "", "hosts", "--problems").ends(1, "no PKI mount that this token may use")
}

// A mount that disappears during a command must not look like one without roles or secrets.
func TestUnmountedDuringCommandIsAnError(t *testing.T) {
	f := server.New(t)
	f.Write("sys/mounts/kv", map[string]any{"type": "kv", "options": map[string]any{"version": "2"}})
	bao := openbao.Open(t.Context())
	f.Delete("sys/mounts/kv")
	f.Delete("sys/mounts/" + fleettest.PKI)
	for name, read := range map[string]func(*openbao.Client){
		"secret": func(c *openbao.Client) { c.HasValue("shared/password") },
		"roles":  func(c *openbao.Client) { c.Keys(fleettest.PKI + "/roles") },
		"issued": func(c *openbao.Client) { c.Issued(fleettest.PKI) },
	} {
		try := bao.Try()
		read(try)
		if !openbao.Answered(try.Err()) {
			t.Errorf("%s: %v", name, try.Err())
		}
	}
}

func TestRenameIsRefusedIfSecretsCannotBeChecked(t *testing.T) {
	f := server.New(t)
	f.Ready()
	f.Write("sys/mounts/kv", map[string]any{"type": "kv", "options": map[string]any{"version": "2"}})
	host := "]\ntpm = \"" + string(f.Host("web").ID) + "\"\nnginx = \"web.example.test\"\nsecrets = [\"restic\"]\n"
	f.Write("sys/policies/acl/no-kv", map[string]any{"policy": `path "*" { capabilities = ["create", "read", "update", "patch", "delete", "list"] }
		path "kv/*" { capabilities = ["deny"] }`})
	renamed := fleetFile(t, "[host.www"+host+"was = \"web\"\n")
	t.Run("without access to kv", func(t *testing.T) {
		t.Setenv("BAO_TOKEN", f.Token("no-kv"))
		types(t, "", "apply", "-y", "-f", fleetFile(t, "[host.web"+host)).ends(0)
		types(t, "", "apply", "-y", "-f", renamed).ends(2, "cannot tell whether www would lose the secret restic")
	})
	types(t, "", "apply", "-y", "-f", renamed).ends(0)
}

func TestPatternThatCannotBeExpandedIsNotReportedAsMissing(t *testing.T) {
	f := server.New(t)
	f.Enrol("web1", "nginx", "web1.example.test")
	f.Enrol("db", "nginx", "db.example.test")
	f.Write("sys/policies/acl/no-list", map[string]any{"policy": `path "*" { capabilities = ["read", "update", "delete", "list"] }
		path "auth/tpm/hosts/detailed" { capabilities = ["deny"] }`})
	t.Setenv("BAO_TOKEN", f.Token("no-list"))
	types(t, "", "quarantine", "web*", "db", "-y").ends(3, "  done: db can no longer log in", "list auth/tpm/hosts/detailed: HTTP 403")
	types(t, "", "remove", "web*", "db", "-y").ends(3, "list auth/tpm/hosts/detailed: HTTP 403")
}

func TestNotFoundFromProxyIsAnError(t *testing.T) {
	for _, body := range []string{"", `{"message": "no route"}`, "404 page not found"} {
		proxy := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(http.StatusNotFound)
			io.WriteString(w, body)
		}))
		t.Cleanup(proxy.Close)
		ca := filepath.Join(t.TempDir(), "ca.pem")
		must.OK(t, os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: proxy.Certificate().Raw}), 0o600))
		t.Setenv("BAO_ADDR", proxy.URL)
		t.Setenv("BAO_CACERT", ca)
		t.Setenv("BAO_TOKEN", "s.test")
		for name, request := range map[string]func(*openbao.Client){
			"list":  func(c *openbao.Client) { c.Keys("auth/tpm/hosts/detailed") },
			"write": func(c *openbao.Client) { c.Make(openbao.Write("auth/tpm/host/web/quarantine", nil)) },
		} {
			bao := openbao.Connect(t.Context())
			request(bao)
			if !openbao.Unreachable(bao.Err()) || !strings.Contains(bao.Err().Error(), "not OpenBao") {
				t.Errorf("%s, body %q: %v", name, body, bao.Err())
			}
		}
	}
}
