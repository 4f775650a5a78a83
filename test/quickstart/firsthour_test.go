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

// TestFirstHour types what the README says: from an OpenBao that runs to certificates that
// nginx serves on two machines, and then on one that ssh does not reach. Then the fleet changes.
func TestFirstHour(t *testing.T) {
	runtime.LockOSThread() // the machines end with this thread
	tools, err := testnet.FindTools()
	must.OK(t, err)
	layBridge(t)
	private, public := keyPair(t)
	bao := newServer(t, tools, private)
	newWeb(t, tools, "web3", public)
	web4 := newWeb(t, tools, "web4", public)
	web5, web6 := newWeb(t, tools, "web5", ""), newWeb(t, tools, "web6", "")
	web5.types("apt-get -qq install ./packages/omen-agent_*_amd64.deb") // its image has the package, as it has nginx
	bao.types("ssh-keyscan -t ed25519 web3 web4 >.ssh/known_hosts")     // this person has logged in there before
	withSSH, withoutSSH := screens(t, tools.Module)

	began := time.Now()
	file := playHour(bao, withSSH)
	roots := bao.types("bao read -field=certificate pki_root/cert/ca")
	serves(t, roots, "web3", "web3.example.test")
	serves(t, roots, "web4", "web4.example.test")
	serves(t, roots, "web4", "www.example.test")
	took := time.Since(began)
	shows(t, "nothing to do: OpenBao matches the fleet file", bao.types("omen plan"))

	bao.types("printf '\\n[host.web5]\\nnginx = \"web5.example.test\"\\n' >>fleet.toml")
	playAlone(bao, web5, withoutSSH)
	serves(t, roots, "web5", "web5.example.test")
	shows(t, "nothing to do: OpenBao matches the fleet file", bao.types("omen plan"))

	web6.types("useradd -m ada && echo 'ada ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ada && install -d -o ada /home/ada/.ssh")
	web6.types("echo '" + strings.TrimSpace(public) + "' >/home/ada/.ssh/authorized_keys")
	playOthers(bao)
	serves(t, roots, "web6", "web6.example.test")
	serves(t, roots, "bao", "bao.example.test")

	_, lastHost, _ := strings.Cut(file, "[host.web4]")
	hold(t, map[string]float64{
		"first_host_commands":       count(withSSH, "bao"),
		"next_host_commands":        count(withSSH, "web"),
		"next_host_commands_no_ssh": count(withoutSSH, "") - 1, // omen join-line prints the same line for all hosts
		"next_host_fleet_lines":     1 + float64(strings.Count(strings.TrimSpace(lastHost), "\n")+1),
		"host_files_by_hand":        byHand(withSSH) + byHand(withoutSSH),
		"first_hour_seconds":        took.Seconds(),
	})
	if os.Getenv(figuresVariable) != "" {
		return // the benchmark needs only the figures
	}

	addProgram(bao, web4, web5)
	removeProgram(bao, web4)
	rename(bao, roots)
	reinstall(bao, web4, roots)
	upgrade(bao)
	approveLater(t, bao, newWeb(t, tools, "web7", ""), roots)
}

// playHour types what the first screen says, and returns the fleet file.
func playHour(bao *machine, screen []mdtest.Exchange) (file string) {
	bao.t.Helper()
	for _, e := range screen {
		if name, isFile := strings.CutPrefix(e.Command, showFile); isFile {
			file = e.Shown
			bao.WriteFile("/root/"+name, file+"\n")
			continue
		}
		// A machine's own TPM needs no other vendor than those that the plugin knows.
		command := strings.Replace(e.Command, "omen init", "omen init --virtual-roots vendor.pem", 1)
		shows(bao.t, e.Shown, bao.answersYes(command))
	}
	return file
}

// playAlone has a machine join by the line, and a person who reads its code to another one.
func playAlone(bao, web *machine, screen []mdtest.Exchange) {
	t := bao.t
	t.Helper()
	if len(screen) != 3 || screen[2].Command != "omen approve "+web.name {
		t.Fatalf("the second screen is %q", screen)
	}
	line := bao.types(screen[0].Command)
	shows(t, screen[0].Shown, line)
	shows(t, screen[1].Command, line)
	joins := web.begins(line)
	shown := joins.firstLine()
	shows(t, strings.SplitN(screen[1].Shown, "\n", 2)[0], shown)
	shows(t, screen[2].Shown, bao.types("echo "+strings.Fields(shown)[1]+" | "+screen[2].Command))
	joins.ends()
}

// playOthers has two more hosts join: one that lets nobody in as root, and the machine itself
// on which all of this is typed.
func playOthers(bao *machine) {
	bao.t.Helper()
	bao.types("ssh-keyscan -t ed25519 web6 >>.ssh/known_hosts")
	bao.types("printf '\\n[host.web6]\\nssh_user = \"ada\"\\nnginx = \"web6.example.test\"\\n\\n[host.bao]\\nnginx = \"bao.example.test\"\\n' >>fleet.toml")
	said := bao.types("omen apply --yes --package omen-agent_*.deb")
	shows(bao.t, "web6  sha256-fb29aaf4…  web6.example.test served until 2026-12-19 15:17\nbao  sha256-fb29aaf4…  bao.example.test served until 2026-12-19 15:17", said)
	shows(bao.t, "nothing to do: OpenBao matches the fleet file", bao.types("omen plan"))
}
