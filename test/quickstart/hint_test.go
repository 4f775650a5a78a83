// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// TestHints follows the hints that need systemd, a TPM, OpenBao and ssh together. Each part leaves the
// machines in order for the next.
func TestHints(t *testing.T) {
	runtime.LockOSThread() // the machines end with this thread
	tools, err := testnet.FindTools()
	must.OK(t, err)
	layBridge(t)
	private, public := keyPair(t)
	bao, web, other := newServer(t, tools, private), newWeb(t, tools, "web3", public), newWeb(t, tools, "web4", public)
	for _, part := range []struct {
		name string
		play func(bao, web, other *machine)
	}{
		{"plugin", hintsForPlugin}, {"ssh", hintsForSSH}, {"sudo", hintsForSudo}, {"pages", hintsForPages}, {"identity", hintsForIdentity},
		{"masks", hintsForMasks}, {"doctor", hintsForDoctor}, {"outputs", hintsForOutputs}, {"full /run", hintsForFullRun}, {"rivals", hintsForRivals},
		{"names", hintsForNames}, {"not served", hintsForNotServed}, {"secret", hintsForSecret}, {"CA", hintsForNewCA}, {"packages", hintsForPackages},
		{"expired", hintsForExpired},
	} {
		t.Log(part.name)
		part.play(bao, web, other)
	}
}

// A complaint is what a line has printed, from some words on.
type complaint struct {
	*machine
	line, words, text string
}

// sees types a line until it says these words.
func (m *machine) sees(line, words string) *complaint {
	m.t.Helper()
	said := m.awaits(line, func(said string, _ bool) bool { return strings.Contains(said, words) })
	return &complaint{m, line, words, said[strings.Index(said, words):]}
}

// doctorSees is sees for one check of the doctor.
func (m *machine) doctorSees(name, words string) *complaint {
	m.t.Helper()
	return m.sees("omen-agent doctor --check "+name, words)
}

// commandEnd is where a sentence goes on after a command.
const commandEnd = `[;,)"\n]|[.:]\s|$| (?:again|has|lists|on|shows|there|with)\b`

// command returns the first command of the text that begins with these words.
func (c *complaint) command(begin string) string {
	c.t.Helper()
	found := regexp.MustCompile(`[\s("](` + regexp.QuoteMeta(begin) + `.*?)(?:` + commandEnd + `)`).FindStringSubmatch(c.text)
	if found == nil {
		c.t.Fatalf("%s does not name %s:\n%s", c.line, begin, c.text)
	}
	c.t.Logf("%s: %s", c.words, found[1])
	return found[1]
}

// follow types a command of the text on the same machine. It has to succeed.
func (c *complaint) follow(begin string) *complaint {
	c.t.Helper()
	c.types(c.command(begin))
	return c
}

// isGone waits until the line succeeds without the complaint.
func (c *complaint) isGone() {
	c.t.Helper()
	c.awaits(c.line, func(said string, ok bool) bool { return ok && !strings.Contains(said, c.words) })
}

// anew gives the machine an empty OpenBao with this configuration, and returns what bao operator init says.
func (m *machine) anew(config string) (key, token string) {
	m.t.Helper()
	m.WriteFile("/etc/openbao/openbao.hcl", config)
	m.types("systemctl stop openbao.service && rm -rf /var/lib/openbao/* && systemctl start openbao.service")
	m.sees("bao status", "Initialized")
	shares := "-key-shares=1 -key-threshold=1"
	if strings.Contains(config, "seal") {
		shares = "-recovery-shares=1 -recovery-threshold=1"
	}
	found := regexp.MustCompile(`(?s)Key 1: (\S+).*Root Token: (\S+)`).FindStringSubmatch(m.types("bao operator init " + shares))
	return found[1], found[2]
}

const (
	initOptions = " --yes --virtual-roots vendor.pem"
	plugins     = "/usr/lib/openbao/plugins"
	staticSeal  = "seal \"static\" {\n  current_key_id = \"1\"\n  current_key = \"file:///etc/openbao/seal\"\n}\n"
)

func hintsForPlugin(bao, _, _ *machine) {
	const install = "apt-get -qq install ./openbao-plugin-auth-tpm_*.deb"
	bao.types("apt-get -qq install ./omen_*.deb")
	key, token := bao.anew(strings.Replace(openbaoConfig, "plugin_directory", "# ", 1))
	bao.types("bao operator unseal " + key)
	bao.sees("bao login "+token, "Success")
	folder := bao.sees("omen init"+initOptions, "no plugin directory")
	bao.types(install + " && echo '" + regexp.MustCompile(`plugin_directory = ".*"`).FindString(folder.text) + "' >>/etc/openbao/openbao.hcl")
	folder.follow("systemctl restart").sees("bao status", "Sealed")
	bao.types(folder.command("bao operator unseal") + " " + key)
	bao.sees(folder.command("omen init")+initOptions, "Next: ")

	bao.types("apt-get -qq purge openbao-plugin-auth-tpm && rm -f " + plugins + "/* && mkdir -p " + plugins + " && head -c 32 /dev/urandom >/etc/openbao/seal")
	_, token = bao.anew(openbaoConfig + staticSeal)
	bao.sees("bao login "+token, "Success")
	bao.types("bao operator seal")
	bao.sees("omen init"+initOptions, "is sealed").follow("systemctl restart")
	missing := bao.sees("omen init"+initOptions, "install the package openbao-plugin-auth-tpm")
	bao.types(install + " && " + missing.command("omen init") + initOptions)
}

const (
	fleetFile = "server = \"https://bao.example.test:8200\"\n[host.web3]\nnginx = \"web3.example.test\"\n"
	applyLine = "omen apply --yes --package omen-agent_*.deb"
	asks      = "SSH_ASKPASS=/root/answer SSH_ASKPASS_REQUIRE=force "
)

// answers has ssh get this answer to its questions, in lines that begin with asks.
func (m *machine) answers(text string) {
	m.t.Helper()
	m.types(`printf '#!/bin/sh\necho ` + text + `\n' >answer && chmod +x answer`)
}

func hintsForSSH(bao, web, _ *machine) {
	bao.WriteFile("/root/fleet.toml", fleetFile+"ssh_user = \"ada\"\n")
	web.types("useradd -m ada && echo ada:secret | chpasswd && systemctl stop ssh")
	away := bao.sees(applyLine, "Connection refused")
	bao.sees(away.command("ssh "), "Connection refused")

	web.types("systemctl start ssh")
	bao.answers("yes")
	bao.tries(asks + bao.sees(applyLine, "Host key verification failed").command("ssh ") + " true") // it is no password

	denied := bao.sees(applyLine, "Permission denied")
	bao.answers("secret")
	bao.types("ssh-keygen -y -f .ssh/id_ed25519 >.ssh/id_ed25519.pub && ssh-keygen -q -p -N secret -f .ssh/id_ed25519")
	bao.types(asks + denied.command("ssh-copy-id") + " ada@web3")
	bao.types("systemd-run --unit keys ssh-agent -D -a /root/keys && echo export SSH_AUTH_SOCK=/root/keys >>.profile")
	bao.sees(asks+denied.command("ssh-add"), "Identity added")
	bao.types("ssh ada@web3 true")
}

func hintsForSudo(bao, web, _ *machine) {
	web.types("printf 'Defaults requiretty\\nada ALL=(ALL) NOPASSWD: ALL\\n' >>/etc/sudoers")
	web.types("mv /usr/bin/script /root/")
	tty := bao.sees(applyLine, "omen needs the program script")
	web.types("echo '" + regexp.MustCompile(`Defaults:.*requiretty`).FindString(tty.text) + "' | EDITOR='tee -a' " + tty.command("visudo"))
	tty.isGone()

	user := web.sees("runuser -u ada -- omen-agent doctor --check root", "running as user")
	web.sees("runuser -u ada -- "+user.command("sudo omen-agent")+" --all", "running as root")

	web.types("mv /root/script /usr/bin/ && sed -i /!requiretty/d /etc/sudoers") // it stays so for all later parts
	bao.sees("ssh ada@web3 sudo -n true", "must have a tty")
	web.types("apt-get -qq purge omen-agent")
	bao.sees(applyLine+" web3", "web3.example.test served")
}

// The machines have no manual pages, so this one shows those of the packages.
func hintsForPages(bao, web, _ *machine) {
	t := bao.t
	bao.types("mkdir pages && dpkg-deb -x omen_*.deb pages && dpkg-deb -x omen-agent_*.deb pages")
	web.types("echo 'colour = 1' >unknown.toml")
	for _, row := range []struct {
		*complaint
		shows string
	}{
		{bao.sees("omen plan --file none.toml", "hint: "), "[host."},
		{web.sees("omen-agent --config /root/none.toml status", "hint: "), "[[certificate]]"},
		{web.sees("omen-agent --config /root/unknown.toml config check", "hint: "), "ek_certificate"},
	} {
		man := exec.Command("sh", "-c", row.command("man "))
		man.Env = append(os.Environ(), "MANPATH="+filepath.Join(bao.Root(), "root/pages/usr/share/man"))
		if page, err := man.Output(); err != nil || !strings.Contains(string(page), row.shows) {
			t.Errorf("%v: %v, and no %s in:\n%s", man.Args, err, row.shows, page)
		}
	}
}

// Whoever misses a TPM ID names the command that shows it.
func hintsForIdentity(bao, web, _ *machine) {
	id := regexp.MustCompile(`sha256-[0-9a-f]{64}`).FindString(bao.types("omen host web3"))
	const server, list = "server = \"https://bao.example.test:8200\"\n", "omen import -f - --program nginx --domain example.test given"
	for _, row := range []struct{ file, line, words string }{
		{"", "omen replace web3 typo", "neither a TPM ID nor a code"},
		{"", "omen replace web3 1b1d-66dd-576f-b066-f05f", "0 machines with the code"},
		{server + "[host.a]\ntpm = \"typo\"\n", "omen plan -f given", "64 hex digits"},
		{server + "[host.a]\ntpm = \"" + id + "\"\n[host.b]\ntpm = \"" + id + "\"\n", "omen plan -f given", "has the same TPM"},
		{"host,tpm\na,typo\n", list, "64 hex digits"},
		{"host,tpm\na," + id + "\nb," + id + "\n", list, "check both machines"},
		{"host,ekcert\na,typo\n", list, "use PEM or base64"},
	} {
		bao.WriteFile("/root/given", row.file)
		web.sees(bao.sees(row.line, row.words).command("omen-agent identity"), id)
	}
}

// A host gets the name that the file has for it.
func hintsForNames(bao, web, _ *machine) {
	bao.WriteFile("/root/fleet.toml", strings.Replace(fleetFile, `"web3.example.test"`, `["web3.example.test", "www.example.test"]`, 1))
	later := bao.sees("omen apply --yes --no-ssh", "done in OpenBao")
	lacks := bao.sees("omen plan --no-ssh", "has no www.example.test")
	web.types(later.command("omen-agent renew") + " && " + lacks.command("omen-agent renew"))
	lacks.isGone()

	bao.WriteFile("/root/fleet.toml", fleetFile)
	keeps := bao.sees("omen apply --yes --no-ssh --prune; omen plan --no-ssh", "still has www.example.test")
	web.types(keeps.command("omen-agent renew"))
	keeps.isGone()

	bao.types("bao write auth/tpm/role/omen require_resident=true")
	web.tries("omen-agent renew")
	web.sees(bao.sees("omen host web3", "on the host, find out more").command("omen-agent status"), "require_resident")
	bao.types("bao write auth/tpm/role/omen require_resident=false")
	web.types("omen-agent renew")
}

// The status on the host shows what the operator is told to look for.
func hintsForNotServed(bao, web, _ *machine) {
	web.types("mv /etc/nginx/conf.d/site.conf . && systemctl restart nginx")
	web.types("omen-agent renew && omen-agent report")
	web.sees(bao.sees("omen host web3", "why it does not serve").command("omen-agent status"), "127.0.0.1:443")
	status := bao.sees("omen plan", "does not serve its certificate").command("omen-agent status")
	advice := web.sees(status, "in the server { }")
	web.types("mv site.conf /etc/nginx/conf.d && " + advice.command("systemctl reload"))
	web.sees("omen-agent verify && omen-agent report", "served")

	bao.types("bao write pki_int/roles/web3.shop allowed_domains=shop.example.test allow_bare_domains=true")
	web.sees(bao.sees("omen host web3", "why there is no shop").command("omen-agent status"), "nginx")
	bao.types("bao delete pki_int/roles/web3.shop")

	web.types("systemctl stop omen-agent && mv /var/lib/omen-agent/nginx lost && omen-agent report")
	web.sees(bao.sees("omen plan --no-ssh", "has no certificate for nginx").command("omen-agent status"), "not installed")
	web.types("mv lost /var/lib/omen-agent/nginx && omen-agent report && systemctl start omen-agent")
}

func hintsForSecret(bao, web, _ *machine) {
	bao.WriteFile("/root/fleet.toml", fleetFile+"secrets = [\"wifi\"]\n")
	bao.types("bao secrets enable -path=kv kv-v2")
	bao.sees("bao kv put kv/shared/wifi password=good", "created_time")
	bao.types("omen apply --yes && bao kv put kv/shared/wifi /=bad")
	web.tries("omen-agent secrets; omen-agent report")
	web.sees(bao.sees("omen plan", "cannot use the secret").command("omen-agent status"), "wifi: FAILED")
	bao.WriteFile("/root/fleet.toml", fleetFile)
	bao.types("omen apply --yes --prune")
}

// A host that is to trust the root has it replaced by one with limits. In the end it leaves the fleet.
func hintsForNewCA(bao, web, _ *machine) {
	web.types(`systemctl stop omen-agent && printf '[[certificate]]\nname = "trust"\nprofile = "trust"\n' >>` + agentConfig)
	unlimited := web.sees("omen-agent renew", "may sign for any name")
	replace := strings.Replace(unlimited.command("omen ca replace"), "NAME", "example.test --yes", 1)
	web.types(bao.sees(replace, "it follows within an hour").command("omen-agent renew"))
	bao.sees("omen ca replace --yes", "The new CAs issue")
	unlimited.isGone()
	web.types("ls /usr/local/share/ca-certificates/omen-* && systemctl stop nginx")
	web.sees("omen-agent forget", "trust store has roots").follow("omen-agent uninstall").follow("omen-agent forget")
}

// renumber defines a shell function that copies a binary from its input to its output, and replaces
// the release number in its version with $1. The length of the version must not change.
const renumber = `renumber() { v=$(omen version | cut -d' ' -f2) && sed "s/$v/v$1${v#v?.?.?}/g"; }; `

// relabelled makes the agent's package with another release number, in the directory $1 and as $1.deb.
const relabelled = renumber + `relabel() { dpkg-deb -R omen-agent_*.deb $1 && rm -f $1/DEBIAN/md5sums &&
renumber $1 <$1/usr/bin/omen-agent >renumbered && cat renumbered >$1/usr/bin/omen-agent &&
sed -i "s/^Version: [0-9.]*/Version: $1/" $1/DEBIAN/control && eval "$2" && dpkg-deb -Znone -b $1 $1.deb; }; relabel `

func hintsForPackages(bao, web, other *machine) {
	bao.types(relabelled + "9.9.9 true")
	newer := bao.sees("omen apply --yes --package 9.9.9.deb", "upgrade the plugin first")
	bao.types(renumber + "cd " + plugins + ` && old=$(echo *) && renumber 9.9.9 <$old >$(echo $old | renumber 9.9.9) && chmod 0755 *`) // as its package does
	bao.types(newer.command("omen init") + " --yes")

	web.types("apt-get -qq purge omen-agent && rm -rf /var/lib/omen-agent /etc/nginx/omen /etc/omen-agent/joined && sed -i '3,$d' /etc/omen-agent/agent.toml")
	gone := bao.sees("omen apply --yes --package 9.9.9.deb", "if it was installed anew")
	bao.types(gone.command("omen apply") + " --yes")
	web.types("omen-agent verify")
	newer.isGone()

	// The agent of v0.2 has no command programs.
	bao.types(relabelled + `0.1.9 'printf "#!/bin/sh\nexit 2\n" >$1/usr/bin/omen-agent' && ssh-keyscan web4 >>.ssh/known_hosts && scp -q 0.1.9.deb web4:`)
	other.types("dpkg -i 0.1.9.deb")
	other.WriteFile("/etc/omen-agent/programs/shop.toml", shopProgram)
	bao.WriteFile("/root/fleet.toml", fleetFile+"[host.web4]\nshop = \"web4.example.test\"\n")
	old := bao.sees("omen apply --yes", "is too old for shop")
	bao.sees(strings.Replace(old.command("omen apply"), "FILE", "9.9.9.deb --yes", 1), "web4.example.test")
	other.types("test -s /etc/ssl/omen/shop/shop.pem")
}

// The file has one machine under two names, and then another machine under an old name.
func hintsForBoards(bao, other *machine) {
	const renamed = "[host.db]\naddress = \"web4\"\nshop = \"db.example.test\"\n"
	bao.WriteFile("/root/fleet.toml", fleetFile+renamed)
	bao.types(bao.sees("omen apply --yes", "has the same TPM as host web4").command("omen remove") + " --yes")
	bao.types(bao.sees("omen apply --yes", "if this board may come back").command("omen release") + " --yes")

	bao.types("bao write auth/tpm/host/db roles=omen tpm_ids=sha256-" + strings.Repeat("2a", 32))
	unseen := bao.sees("omen host db", "never logged in")
	bao.types(bao.sees("omen apply --yes db", "is enrolled with another one").command("omen replace") + " --yes")
	bao.types("omen apply --yes --no-ssh")
	unjudged := bao.sees("omen baseline promote --yes db --baseline all", "have the host log in")
	other.types(unseen.command("omen-agent renew") + " && " + unjudged.command("omen-agent renew"))
	bao.sees("omen host db", "active, logged in")
	bao.sees(unjudged.line, "nothing was measured") // it has a verdict now, of a machine without firmware
}
