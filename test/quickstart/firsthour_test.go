// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
)

const (
	installAgentCommand = "apt-get -qq install ./packages/omen-agent_*_amd64.deb"
	planIsEmpty         = "nothing to do: OpenBao matches the fleet file"
)

// TestFirstHour follows the guides for nginx and for adding hosts. It starts with a running OpenBao
// and ends with nginx serving certificates on two hosts, and then on a host that is not reachable
// over SSH. Afterwards it makes typical changes to the fleet. The benchmark in bench/ runs this test
// by name.
func TestFirstHour(t *testing.T) {
	f := startHosts(t)
	bao := f.bao
	web5 := startWebHost(t, f.tools, "web5", "")
	web5.mustRun(installAgentCommand)
	setup := page{path: existingOpenBaoGuide, sections: []string{"Use an existing OpenBao"}}
	withSSH := page{
		path:     "docs/getting-started.md#get-certificates-for-nginx",
		sections: []string{"1. Point nginx at the certificate", "2. List your hosts", "3. Apply the file"},
	}
	withoutSSH := page{path: "docs/hosts.md#add-hosts-by-hand", sections: []string{"Add a host without SSH"}, values: map[string]string{}}

	start := time.Now()
	f.run(t, setup)
	f.run(t, withSSH)
	roots := bao.mustRun("bao read -field=certificate pki_root/cert/ca")
	wantServed(t, roots, "web3", "web3.example.test")
	wantServed(t, roots, "web4", "web4.example.test")
	wantServed(t, roots, "web4", "www.example.test")
	elapsed := time.Since(start)
	f.run(t, otherSections(t, f.tools.Module, withSSH))
	wantLines(t, planIsEmpty, bao.mustRun("omen plan"))

	f.run(t, withoutSSH, web5)
	wantServed(t, roots, "web5", "web5.example.test")
	wantLines(t, planIsEmpty, bao.mustRun("omen plan"))

	sshSteps := readSteps(t, f.tools.Module, withSSH)
	approvalSteps := readSteps(t, f.tools.Module, withoutSSH)
	checkMetrics(t, map[string]float64{
		"first_host_commands":       readSteps(t, f.tools.Module, setup).countCommands("bao") + sshSteps.countCommands("bao"),
		"next_host_commands":        sshSteps.countCommands("web"),
		"next_host_commands_no_ssh": approvalSteps.countCommands("") - 1, // "omen join-command" is needed only once for all hosts
		"next_host_fleet_lines":     sshSteps.countLastHostLines(),
		"host_files_by_hand":        sshSteps.countManualFiles() + approvalSteps.countManualFiles(),
		"safe_site_commands":        readSteps(t, f.tools.Module, safeSitePage()).countCommands(""),
		"restore_commands":          max(countPageCommands(t, f.tools.Module, restorePage()), countPageCommands(t, f.tools.Module, keylimeRestorePage())),
		"first_hour_seconds":        elapsed.Seconds(),
	})
	if os.Getenv(metricsFileEnv) != "" {
		return // the benchmark needs only the metrics
	}

	addSudoAndEnrolledHosts(t, f, otherSections(t, f.tools.Module, withoutSSH), roots)
	addLocalHost(bao, roots)
	addProgram(bao, f.web4, web5)
	removeProgram(bao, f.web4)
	renameHost(bao, roots)
	reinstallHost(bao, f.web4, roots)
	upgradeAgents(bao)
	approveAfterReboot(t, bao, startWebHost(t, f.tools, "node2", ""), roots)
}

// otherSections returns a page that runs all the sections that p leaves out. Both share their
// placeholders.
func otherSections(t *testing.T, module string, p page) page {
	t.Helper()
	rest := p
	rest.sections = nil
	text := string(must.Get(mdtest.ReadPage(filepath.Join(module, p.path)))(t))
	for _, block := range mdtest.ParseBlocks(text) {
		if !slices.Contains(p.sections, block.Section) {
			rest.sections = append(rest.sections, block.Section)
		}
	}
	return rest
}

// addSudoAndEnrolledHosts runs the sections of a page that add two more hosts. web6 does not allow
// SSH logins as root, and web7 allows none at all.
func addSudoAndEnrolledHosts(t *testing.T, f *pageFleet, p page, roots string) {
	t.Helper()
	web6 := startWebHost(t, f.tools, "web6", "")
	web6.mustRun("useradd -m ada && echo 'ada ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ada && install -d -o ada /home/ada/.ssh")
	web6.mustRun("echo '" + strings.TrimSpace(f.sshPublicKey) + "' >/home/ada/.ssh/authorized_keys")
	f.bao.mustRun("ssh-keyscan -t ed25519 web6.example.test >>.ssh/known_hosts")
	web7 := startWebHost(t, f.tools, "web7", "")
	web7.mustRun(installAgentCommand)

	f.run(t, p, web7)
	wantServed(t, roots, "web6", "web6.example.test")
	wantServed(t, roots, "web7", "web7.example.test")
}

// addLocalHost enrols the host on which omen itself runs.
func addLocalHost(bao *debianHost, roots string) {
	bao.t.Helper()
	bao.mustRun("printf '\\n[host.bao]\\nnginx = \"bao.example.test\"\\n' >>fleet.toml")
	output := bao.mustRun("omen apply --yes --package omen-agent_*.deb")
	wantLines(bao.t, "bao  bao.example.test in use, expires 2026-12-19 15:17:00 UTC", output)
	wantServed(bao.t, roots, "bao", "bao.example.test")
	wantLines(bao.t, planIsEmpty, bao.mustRun("omen plan"))
}
