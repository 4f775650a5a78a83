// SPDX-License-Identifier: Apache-2.0

package main

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/termtest"
	"funlab.casa/omen/internal/testutil/testenv"
)

// The commands to run against the hostile server, in order. FILE is replaced by a fleet file, and
// CODE by the approval code of a pending machine. The slow commands run only with the build tag
// "long".
var (
	quickCommands = []string{"version", "schema", "settings web -f FILE", "validate -f FILE", "help", "completion bash", "hosts", "pending", "unban", "join-command nginx tenant", "ca show --pem"}
	slowCommands  = []string{
		"status -f FILE", "hosts --problems", "hosts --output json", "host web", "host gone", "audit -f FILE", "ca show",
		"init --commands", "init --commands --auth-path auth/new --pki pki_new_int --keylime --domain example.test", "init --yes", "init --policies",
		"plan -f FILE", "plan --prune --commands -f FILE", "import -f -", "baseline promote web --baseline fleet --yes", "replace-tpm db CODE --yes", "deny CODE --yes",
		"approve late -f FILE", "apply --no-ssh --yes -f FILE", "quarantine web --revoke --yes", "enable web --yes", "remove web --yes", "unban web --yes",
		"ca replace --domain example.test --yes", "ca replace --without nobody", "ca replace --without db --without late --yes", "ca replace --without db --without late --yes",
	}
)

func TestHostileServerOutputIsSanitized(t *testing.T) { runAgainstHostileServer(t, quickCommands) }

// runAgainstHostileServer runs each command against a proxy that injects hostile text into every
// field of OpenBao's responses. The text must remain inert in omen's output: it must not send
// control characters to the terminal, start a line, or inject a shell command.
func runAgainstHostileServer(t *testing.T, commands []string) {
	testenv.Require(t, baotest.OpenBao())
	server, err := fleettest.Start(t.Context())
	must.OK(t, err)
	t.Cleanup(func() { must.OK(t, server.Close()) })
	code, file := populateFleet(t, server.NewFleet(t))
	checker := termtest.New(t)
	proxy := startReplayProxy(t)
	for _, line := range commands {
		args := strings.Fields(strings.NewReplacer("FILE", file, "CODE", code).Replace(line))
		proxy.tamperEachField(t, args, code, func(field, stdout, stderr string) {
			if slices.Contains(args, "--commands") || slices.Contains(args, "--policies") || args[0] == "join-command" {
				checker.CheckScript(line+", "+field, stdout)
				stdout = ""
			}
			checker.CheckText(line+", "+field, stdout+stderr)
		})
	}
}

// TestHostileServerTestsCoverAllCommands checks that every command is listed in quickCommands or
// slowCommands. "omen auto-unseal" is exempt, because it needs a TPM and systemd and has its own
// tests. So is "omen runtime-policy", which needs a Keylime verifier, and "omen renew", which
// sends no request to OpenBao. "omen backup" changes the machine's files, and prints only OpenBao's errors.
func TestHostileServerTestsCoverAllCommands(t *testing.T) {
	commands := slices.Concat(quickCommands, slowCommands, []string{
		"auto-unseal", "renew", "backup setup", "backup run", "backup decrypt",
		"runtime-policy create", "runtime-policy add", "runtime-policy check", "runtime-policy export", "runtime-policy import",
	})
	visitCommands(commandModel(t).Node, nil, func(path []string) {
		if !slices.ContainsFunc(commands, func(line string) bool { return strings.HasPrefix(line+" ", strings.Join(path, " ")+" ") }) {
			t.Errorf("omen %s is not tried", strings.Join(path, " "))
		}
	})
}

// visitCommands calls visit with the path of each visible leaf command below n.
func visitCommands(n *kong.Node, parentPath []string, visit func(path []string)) {
	for _, child := range n.Children {
		path := append(slices.Clone(parentPath), child.Name)
		if child.Hidden {
			continue
		}
		if len(child.Children) == 0 {
			visit(path)
		}
		visitCommands(child, path, visit)
	}
}

// populateFleet creates enough hosts, problems and history that every command has something to
// print. It returns the approval code of a pending machine and the path of a fleet file.
func populateFleet(t *testing.T, f *fleettest.Fleet) (code, file string) {
	t.Helper()
	f.Write(fleettest.AuthPath+"/role/"+fleettest.AuthRole, map[string]any{"secure_boot": "monitor"})
	web := f.Enrol("web", "nginx", "web.example.test", "www.example.test")
	db := f.Enrol("db", "nginx", "www.example.test")
	removedHost := f.Enrol("gone", "nginx", "gone.example.test")
	f.StoreJoinDocument()
	must.OK(t, web.TPM.Measure(attacker.PlainBoot()...))
	web.Renew(fleettest.PKIPath, "web.nginx", "web.example.test")
	web.TPM.Reset()
	must.OK(t, web.TPM.Extend(0x000b, 4, make([]byte, 32)))
	web.Renew(fleettest.PKIPath, "web.nginx", "www.example.test")
	f.Write(fleettest.AuthPath+"/host/web/report", map[string]any{"version": "v0.2.0", "certificates": []any{map[string]any{"name": "nginx", "serial": "01", "state": "not-served"}}})
	db.Login()
	f.ShareEntity(db, "ada")
	f.Write("sys/policies/acl/helpdesk", map[string]any{"policy": `path "pki_int/sign/db.nginx" { capabilities = ["update"] }`})
	f.Write(fleettest.AuthPath+"/host/gone/quarantine", nil)
	removedHost.TryLogin()
	f.Delete(fleettest.AuthPath + "/host/gone")
	f.Write(fleettest.AuthPath+"/role/"+fleettest.AuthRole, map[string]any{"way_in": "pending"})
	pendingHost := f.NewHost("late")
	pendingHost.TryLogin()
	registerNewerPlugin(t)
	file = filepath.Join(t.TempDir(), "fleet.toml")
	must.OK(t, os.WriteFile(file, []byte("server = \""+os.Getenv("BAO_ADDR")+"\"\nshared = [\"www.example.test\"]\n[host.web]\nnginx = [\"web.example.test\"]\nboot = \"enforce\"\n"+
		"[host.db]\napache = [\"db.example.test\"]\n[host.late]\nnginx = [\"late.example.test\"]\n"), 0o600))
	return pendingHost.ID.Code().String(), file
}

// registerNewerPlugin registers a newer plugin version in OpenBao's catalog, so that "omen init"
// plans an upgrade.
func registerNewerPlugin(t *testing.T) {
	t.Helper()
	root := openbao.Connect(t.Context()).WithNamespace("")
	const name = "openbao-plugin-auth-tpm-v9.0.0"
	must.OK(t, os.WriteFile(filepath.Join(root.Nodes()[0].PluginDir, name), nil, 0o700))
	root.Apply(openbao.Write("sys/plugins/catalog/auth/tpm", openbao.Fields{"command": name, "version": "v9.0.0", "sha256": fmt.Sprintf("%x", sha256.Sum256(nil))}))
	must.OK(t, root.Err())
}
