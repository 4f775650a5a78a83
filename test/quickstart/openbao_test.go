// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/tpmsim"
)

// shellCommandPattern matches one command of a code block, with its continuation lines or here document.
var shellCommandPattern = regexp.MustCompile(`(?m)^.*<<'EOF'\n(?s:.*?)^EOF$|^(?:.*\\\n)*.+$`)

// openbaoGuide follows docs/getting-started.md on a host that has only the guide's prerequisites.
type openbaoGuide struct {
	*terminal
	bao, web     *debianHost
	tools        testnet.Tools
	sshPublicKey string
	commands     []string // the guide's commands that have not run yet
	secrets      []string // the unseal key and the root token
}

func newOpenBaoGuide(t *testing.T) *openbaoGuide {
	t.Helper()
	runtime.LockOSThread() // the containers are killed when this thread exits
	tools, err := testnet.FindTools()
	must.OK(t, err)
	createBridge(t)
	private, public := newSSHKeyPair(t)
	g := &openbaoGuide{tools: tools, sshPublicKey: public, commands: slices.Concat(guideCommands(t, tools.Module, "docs/getting-started.md#set-up-openbao"), firstHostCommands), web: newHost(t, tools, "web3")}
	g.web.writePrivateFile("/root/.ssh/authorized_keys", public)
	must.OK(t, os.Remove(filepath.Join(g.web.RootDir(), "etc/nginx/conf.d/site.conf")))
	g.web.boot()

	g.bao = newHost(t, tools, "bao", openbaoPackage(t)+":/root/openbao_2.7.4_linux_amd64.deb")
	g.bao.writePrivateFile("/root/.ssh/id_ed25519", private)
	g.bao.WriteFile("/root/tpm-roots.pem", string(tpmsim.TestCA(t).PEM()))
	g.bao.boot()
	g.bao.mustRun("ln -s packages/*_amd64.deb .")
	g.terminal = g.bao.openTerminal()
	return g
}

func guideCommands(t *testing.T, module, link string) (commands []string) {
	t.Helper()
	text, err := mdtest.ReadPage(filepath.Join(module, link))
	must.OK(t, err)
	for _, block := range mdtest.ParseBlocks(string(text)) {
		if block.Lang != "sh" {
			t.Fatalf("line %d: cannot run a block with the language %q", block.Line, block.Lang)
		}
		commands = append(commands, shellCommandPattern.FindAllString(block.Text, -1)...)
	}
	return commands
}

// firstHostCommands check that the guide's OpenBao can serve a host, and then log out.
var firstHostCommands = []string{
	"ssh root@web3 true",
	`printf '%s\n' 'server = "https://bao.example.test:8200"' '[host.web3]' 'nginx = ["web3.example.test"]' >fleet.toml`,
	"omen apply --package omen-agent_*_amd64.deb",
	`rm "$BAO_TOKEN_PATH"`,
}

// runThrough runs the guide up to and including the next command that starts with prefix, and
// returns that command's output.
func (g *openbaoGuide) runThrough(prefix string) (output string) {
	g.host.t.Helper()
	last := slices.IndexFunc(g.commands, func(command string) bool { return strings.HasPrefix(command, prefix) })
	if last < 0 {
		g.host.t.Fatalf("the rest of the guide has no %q", prefix)
	}
	for _, command := range g.commands[:last+1] {
		output = g.runCommand(command)
	}
	g.commands = g.commands[last+1:]
	return output
}

var initSecretsPattern = regexp.MustCompile(`(?s)Unseal Key 1: (\S+).*Root Token: (\S+)`)

// runCommand runs a command that must succeed. It saves any secrets that OpenBao prints, and uses
// them to answer later prompts.
func (g *openbaoGuide) runCommand(command string) string {
	g.host.t.Helper()
	output, status := g.run(command)
	if status != "0" {
		g.host.t.Fatalf("exit status %s:\n%s", status, output)
	}
	if found := initSecretsPattern.FindStringSubmatch(output); found != nil {
		g.secrets = found[1:]
		g.answers["Unseal Key (will be hidden): "] = found[1]
		g.answers["Token (will be hidden): "] = found[2]
	}
	return output
}

// filesWithSecrets returns the mode and path of each file that contains the unseal key or the root token.
func (g *openbaoGuide) filesWithSecrets() string {
	t := g.host.t
	t.Helper()
	search := g.bao.Command(t.Context(), "sh", "-c",
		"grep -rlF -D skip --exclude='*.deb' --exclude-dir=packages -f - /etc /opt /root /run /tmp /var | xargs -r stat -c '%a %n'")
	search.Stdin = strings.NewReader(strings.Join(g.secrets, "\n"))
	output, err := search.CombinedOutput()
	must.OK(t, err)
	return strings.TrimSpace(string(output))
}

func TestOpenBaoGuide(t *testing.T) {
	g := newOpenBaoGuide(t)
	const promisedCommands = 4
	if n := slices.IndexFunc(g.commands, func(command string) bool { return strings.HasPrefix(command, "omen init") }) + 1; n != promisedCommands {
		t.Errorf("omen init is command %d, but the guide promises %d", n, promisedCommands)
	}
	if output := g.runThrough("apt install"); !strings.Contains(output, "\n  omen init\n") || strings.Contains(output, "bao plugin") {
		t.Errorf("the plugin's package must point to omen init only:\n%s", output)
	}
	if output := g.runThrough("omen init"); !strings.Contains(output, "OpenBao is ready") {
		t.Errorf("omen init printed:\n%s", output)
	}
	if output := g.runThrough("omen apply"); !strings.Contains(output, "ssl_certificate_key") {
		t.Errorf("omen apply does not print the lines for nginx:\n%s", output)
	}
	g.web.WriteFile("/root/root.pem", g.bao.mustRun(guideEnvironment+"bao read -field=certificate pki_root/cert/ca"))
	g.web.mustRun("openssl verify -CAfile root.pem -verify_hostname web3.example.test -untrusted /etc/nginx/omen/nginx.pem /etc/nginx/omen/nginx.pem")
	if files := g.filesWithSecrets(); files != "600 /run/openbao-token" {
		t.Errorf("files with secrets while logged in:\n%s", files)
	}

	g.runThrough("rm ")
	if len(g.commands) > 0 {
		t.Errorf("these commands did not run: %q", g.commands)
	}
	g.close()
	g.bao.mustRun("grep -q omen-setup .bash_history")
	if files := g.filesWithSecrets(); files != "" {
		t.Errorf("files with secrets at the end:\n%s", files)
	}
}

const (
	guideAddress     = "export BAO_ADDR=https://bao.example.test:8200; "
	guideEnvironment = guideAddress + "export BAO_CACERT=/opt/openbao/tls/tls.crt BAO_TOKEN_PATH=/run/openbao-token; "
)

// setUpByHand replaces omen-setup with the guide's steps for other systems.
func (g *openbaoGuide) setUpByHand() {
	g.commands = slices.Replace(g.commands, 1, 3, guideCommands(g.host.t, g.tools.Module, "docs/reference/openbao.md#set-up-openbao-by-hand")...)
}

func TestOpenBaoByHand(t *testing.T) {
	g := newOpenBaoGuide(t)
	g.setUpByHand()
	g.runThrough("bao login")
	g.bao.expect(1, "omen-setup openbao bao.example.test", "openbao.hcl was edited")
	if output := g.runThrough("omen init"); !strings.Contains(output, "OpenBao is ready") {
		t.Errorf("omen init printed:\n%s", output)
	}
}

// failingBao fails where its arguments start with the text in /root/fail-at.
const failingBao = `#!/bin/sh
case "$*" in "$(cat /root/fail-at)"*) exit 1 ;; esac
cat /proc/$$/environ /proc/$$/cmdline >>/root/calls
exec /usr/bin/bao "$@"
`

func TestSetupOfOpenBaoContinuesAfterFailure(t *testing.T) {
	g := newOpenBaoGuide(t)
	g.runThrough("apt install")
	g.bao.WriteFile("/usr/local/bin/bao", failingBao)
	g.bao.mustRun("chmod +x /usr/local/bin/bao")
	run := func(failAt string, code int, patterns ...string) string {
		t.Helper()
		g.bao.WriteFile("/root/fail-at", failAt)
		return g.bao.expect(code, "PATH=/usr/local/bin:$PATH omen-setup openbao bao.example.test", patterns...)
	}

	g.bao.mustRun("echo 127.0.0.1 openbao >>/etc/hosts && echo operator init >fail-at")
	g.bao.expect(1, "PATH=/usr/local/bin:$PATH omen-setup openbao openbao", "Initializing OpenBao")
	run("operator init", 1, "run the same command again")
	g.bao.mustRun("systemctl restart openbao.service")
	g.web.expect(0, `! curl -sSk -X PUT -d '{"secret_shares":1,"secret_threshold":1}' https://bao:8200/v1/sys/init`, "^curl: .(55|56|35|16).")

	lost := initSecretsPattern.FindStringSubmatch(run("write sys/unseal", 1, "Unseal Key 1", "Root Token"))
	if output := run("never", 1, "an earlier run has initialized OpenBao", "move the files in /opt/openbao/data away"); initSecretsPattern.MatchString(output) {
		t.Error("the secrets were printed twice")
	}
	g.bao.mustRun("systemctl stop openbao.service && mkdir unused && mv /opt/openbao/data/* unused/")
	g.secrets = slices.Concat(lost[1:], initSecretsPattern.FindStringSubmatch(run("never", 0, "Unseal Key 1", "root is logged in"))[1:])
	if files := g.filesWithSecrets(); files != "600 /run/openbao-token" {
		t.Errorf("files with secrets, where /root/calls has the arguments and the environment of bao:\n%s", files)
	}

	g.bao.mustRun("useradd -m ops")
	g.bao.expect(0, `runuser -l ops -c '/usr/bin/bao status && echo "path=$BAO_TOKEN_PATH"'`, "(?m)^path=$")
	g.bao.expect(1, "runuser -l ops -c 'cat /opt/openbao/tls/tls.key'", "Permission denied")
	g.bao.expect(1, "omen-setup openbao openbao", "already set up, with the name bao.example.test")

	const invocation = "systemctl show --value --property=InvocationID openbao.service"
	before := g.bao.mustRun(invocation)
	run("never", 0, "OpenBao is unsealed")
	if g.bao.mustRun(invocation) != before {
		t.Error("a second run has restarted OpenBao")
	}
	g.web.expect(0, "curl -sSk https://bao:8200/v1/sys/seal-status", `"sealed":false`)
}

// TestListenerNameHints skips the step by hand that replaces the packaged certificate, and follows
// the hints instead. It then breaks the certificate again for a host that has joined.
func TestListenerNameHints(t *testing.T) {
	g := newOpenBaoGuide(t)
	g.setUpByHand()
	g.commands = slices.DeleteFunc(g.commands, func(command string) bool { return strings.HasPrefix(command, "openssl") })
	g.runThrough("systemctl enable")
	followNameHint(g.bao, g.bao.waitForMessage(guideAddress+"omen init", "not valid for any host name"))
	unknownCA := g.bao.waitForMessage(guideAddress+"omen init", "the certificate is self-signed")
	g.bao.waitForMessage(guideAddress+unknownCA.findCommand("BAO_CACERT=")+" omen init", "bao login")
	g.runThrough("omen apply")

	const reissue = "cd /opt/openbao/tls && openssl req -x509 -subj /O=OpenBao/CN=OpenBao -key tls.key -out tls.crt "
	const reload = " && systemctl reload openbao.service"
	g.bao.mustRun(reissue + reload)
	followNameHint(g.bao, g.web.waitForMessage("omen-agent renew", "not valid for any host name"))
	// The renewal still fails. The host trusts a certificate with the same key and names as the
	// listener's new one, but Go does not accept it as an issuer.
	g.web.waitForMessage("omen-agent renew", `run "omen init" and then "omen apply"`)
	g.bao.mustRun(guideEnvironment + "omen init --yes && omen apply --yes")
	g.web.mustRun("omen-agent renew")

	for _, tc := range []struct {
		host    *debianHost
		command string
	}{
		{g.web, "omen-agent renew"},
		{g.bao, guideEnvironment + "omen init"},
		{g.bao, guideEnvironment + "BAO_ADDR=https://localhost:8200 omen status"},
	} {
		g.bao.mustRun(reissue + "-addext subjectAltName=DNS:localhost" + reload)
		followNameHint(g.bao, tc.host.waitForMessage(tc.command, "only for localhost"))
		g.web.waitForMessage("omen-agent renew && echo renewed without errors", "renewed without errors")
	}
	g.bao.mustRun("openssl x509 -in /opt/openbao/tls/tls.crt -noout -ext subjectAltName | grep DNS:localhost")
}

// followNameHint runs the command of a hint on the OpenBao server.
func followNameHint(bao *debianHost, hint *message) {
	bao.t.Helper()
	command := regexp.MustCompile(`openssl req .* && systemctl reload openbao\.service`).FindString(hint.text)
	if command == "" {
		bao.t.Fatalf("%s prints no command:\n%s", hint.source, hint.text)
	}
	bao.t.Log(hint.text)
	bao.mustRun(command)
}
