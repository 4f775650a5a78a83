// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// TestFirstHour runs the commands of the README. It starts with a running OpenBao and ends with
// nginx serving certificates on two hosts, and then on a host that is not reachable over SSH.
// Afterwards it makes typical changes to the fleet. The benchmark in bench/ runs this test by name.
func TestFirstHour(t *testing.T) {
	runtime.LockOSThread() // the containers are killed when this thread exits
	tools, err := testnet.FindTools()
	must.OK(t, err)
	createBridge(t)
	private, public := newSSHKeyPair(t)
	bao := startServer(t, tools, private)
	startWebHost(t, tools, "web3", public)
	web4 := startWebHost(t, tools, "web4", public)
	web5 := startWebHost(t, tools, "web5", "")
	web6 := startWebHost(t, tools, "web6", "")
	// Without SSH, the package has to be part of the host's image, like nginx.
	web5.mustRun("apt-get -qq install ./packages/omen-agent_*_amd64.deb")
	// The README assumes that the operator has logged in to the hosts before.
	bao.mustRun("ssh-keyscan -t ed25519 web3 web4 >.ssh/known_hosts")
	withSSH, withoutSSH := readmeSessions(t, tools.Module)

	start := time.Now()
	file := runQuickStart(bao, withSSH)
	roots := bao.mustRun("bao read -field=certificate pki_root/cert/ca")
	wantServed(t, roots, "web3", "web3.example.test")
	wantServed(t, roots, "web4", "web4.example.test")
	wantServed(t, roots, "web4", "www.example.test")
	elapsed := time.Since(start)
	wantLines(t, "nothing to do: OpenBao matches the fleet file", bao.mustRun("omen plan"))

	bao.mustRun("printf '\\n[host.web5]\\nnginx = \"web5.example.test\"\\n' >>fleet.toml")
	joinWithoutSSH(bao, web5, withoutSSH)
	wantServed(t, roots, "web5", "web5.example.test")
	wantLines(t, "nothing to do: OpenBao matches the fleet file", bao.mustRun("omen plan"))

	web6.mustRun("useradd -m ada && echo 'ada ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ada && install -d -o ada /home/ada/.ssh")
	web6.mustRun("echo '" + strings.TrimSpace(public) + "' >/home/ada/.ssh/authorized_keys")
	joinSudoAndLocalHosts(bao)
	wantServed(t, roots, "web6", "web6.example.test")
	wantServed(t, roots, "bao", "bao.example.test")

	_, lastHost, _ := strings.Cut(file, "[host.web4]")
	checkMetrics(t, map[string]float64{
		"first_host_commands":       countCommands(withSSH, "bao"),
		"next_host_commands":        countCommands(withSSH, "web"),
		"next_host_commands_no_ssh": countCommands(withoutSSH, "") - 1, // "omen join-line" is needed only once for all hosts
		"next_host_fleet_lines":     1 + float64(strings.Count(strings.TrimSpace(lastHost), "\n")+1),
		"host_files_by_hand":        countManualFiles(withSSH) + countManualFiles(withoutSSH),
		"first_hour_seconds":        elapsed.Seconds(),
	})
	if os.Getenv(metricsFileEnv) != "" {
		return // the benchmark needs only the metrics
	}

	addProgram(bao, web4, web5)
	removeProgram(bao, web4)
	renameHost(bao, roots)
	reinstallHost(bao, web4, roots)
	upgradeAgents(bao)
	approveAfterReboot(t, bao, startWebHost(t, tools, "web7", ""), roots)
}

// runQuickStart runs the README's first console session and returns the fleet file that the session
// shows.
func runQuickStart(bao *debianHost, session []mdtest.Exchange) (file string) {
	bao.t.Helper()
	for _, exchange := range session {
		if name, isFile := strings.CutPrefix(exchange.Command, catPrefix); isFile {
			file = exchange.Output
			bao.WriteFile("/root/"+name, file+"\n")
			continue
		}
		// Software TPMs need their vendor's root. The README omits the flag, because the plugin
		// already trusts the vendors of hardware TPMs.
		command := strings.Replace(exchange.Command, "omen init", "omen init --virtual-roots vendor.pem", 1)
		wantLines(bao.t, exchange.Output, bao.runWithConfirmation(command))
	}
	return file
}

// joinWithoutSSH runs the README's second console session: the host runs the join command, and the
// operator approves it with the code that the host prints.
func joinWithoutSSH(bao, web *debianHost, session []mdtest.Exchange) {
	t := bao.t
	t.Helper()
	if len(session) != 3 || session[2].Command != "omen approve "+web.name {
		t.Fatalf("the second console session is %q", session)
	}
	command := bao.mustRun(session[0].Command)
	wantLines(t, session[0].Output, command)
	wantLines(t, session[1].Command, command)
	joinProcess := web.startCommand(command)
	output := joinProcess.readLine()
	wantLines(t, strings.SplitN(session[1].Output, "\n", 2)[0], output)
	wantLines(t, session[2].Output, bao.mustRun("echo "+strings.Fields(output)[1]+" | "+session[2].Command))
	joinProcess.wait()
}

// joinSudoAndLocalHosts enrols two more hosts: web6, which does not allow SSH logins as root, and
// the host on which omen itself runs.
func joinSudoAndLocalHosts(bao *debianHost) {
	bao.t.Helper()
	bao.mustRun("ssh-keyscan -t ed25519 web6 >>.ssh/known_hosts")
	bao.mustRun("printf '\\n[host.web6]\\nssh_user = \"ada\"\\nnginx = \"web6.example.test\"\\n\\n[host.bao]\\nnginx = \"bao.example.test\"\\n' >>fleet.toml")
	output := bao.mustRun("omen apply --yes --package omen-agent_*.deb")
	wantLines(bao.t, "web6  sha256-fb29aaf4…  web6.example.test served until 2026-12-19 15:17\nbao  sha256-fb29aaf4…  bao.example.test served until 2026-12-19 15:17", output)
	wantLines(bao.t, "nothing to do: OpenBao matches the fleet file", bao.mustRun("omen plan"))
}
