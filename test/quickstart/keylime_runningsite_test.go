// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"path/filepath"
	"regexp"
	"strings"

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// This file has the steps that the running Compose site and the running Quadlet site share.

const prepareSiteGuide = "docs/reference/migrate-containers.md#prepare-a-running-site"

// attestWithoutOmen attests the node with the stored runtime policy "base". tenant is the site's own
// command for keylime_tenant, which sees the policy as /policy.json. dataDir holds the directory cv_ca.
func (s *containerSite) attestWithoutOmen(tenant, dataDir string) {
	s.mustRun("echo DATA_VOLUME=" + dataDir + " >>.profile")
	s.uuid = testnet.AgentUUID
	s.mustRun("ssh node1 install -d -o keylime /var/lib/keylime/cv_ca && ssh node1 'cat >/var/lib/keylime/cv_ca/cacert.crt' <$DATA_VOLUME/cv_ca/cacert.crt")
	s.node.configureManually("")
	s.node.mustRun("sed -i /^uuid/d /etc/keylime/agent.conf.d/20-site.conf && systemctl enable --now keylime_agent.service")
	s.node.waitForSuccess("ss -Hltn | grep -q :9002")
	s.waitForOutput(registrarAgentCommand+s.uuid, "aik_tpm") // the Python agent listens before it has registered
	s.mustRun(tenant + " -c addruntimepolicy --runtime-policy-name base --runtime-policy /policy.json")
	s.mustRun(tenant + " -c add -t " + hostAddress(s.node.name) + " --uuid " + s.uuid + " --runtime-policy-name base")
	s.waitForAttestations(s.uuid)
}

// serverProcesses identifies the running containers of both servers, and when they started.
func (s *containerSite) serverProcesses() string {
	return s.mustRun(s.engine + " inspect --format '{{.Id}} {{.State.Running}} {{.State.StartedAt}}' " + s.values["VERIFIER"] + " " + s.values["REGISTRAR"])
}

func (s *containerSite) readPage(link string) string {
	return string(must.Get(mdtest.ReadPage(filepath.Join(s.tools.Module, link)))(s.t))
}

// checkCommandPattern matches the command in a row of the page's table of checks.
var checkCommandPattern = regexp.MustCompile("(?m)^\\| [^|]+ \\| `([^`]+)`")

// runChecks runs the page's checks for the verifier in dir, and returns what they print.
func (s *containerSite) runChecks(dir string) string {
	s.t.Helper()
	before := s.serverProcesses()
	placeholders := strings.NewReplacer("CONTAINER", s.values["VERIFIER"], "docker", s.engine)
	var outputs []string
	for _, row := range checkCommandPattern.FindAllStringSubmatch(s.readPage("docs/reference/migrate-containers.md#check-a-running-site"), -1) {
		if strings.Contains(row[0], "With Docker") && s.engine != "docker" {
			continue
		}
		// These two commands complain about missing files, which is the good result.
		mayFail := strings.HasPrefix(row[1], "ls /") || strings.HasPrefix(row[1], "find ")
		output, ok := s.tryRun("cd " + dir + " && " + placeholders.Replace(row[1]))
		if !ok && !mayFail {
			s.t.Errorf("the check %s fails:\n%s", row[1], output)
		}
		outputs = append(outputs, output)
	}
	if s.serverProcesses() != before {
		s.t.Error("a check has restarted a server")
	}
	return strings.Join(outputs, "\n")
}

// dataMountPattern matches what the first check prints if all of Keylime's data is in a volume.
var dataMountPattern = regexp.MustCompile(`(?m)^/var/lib/keylime (/\S+)$`)

// pasteWithoutConfiguration pastes a section into a shell, as a reader would who has skipped the copy of
// the configuration. The shell continues after errors. The last command must fail, and leave the servers alone.
func (s *containerSite) pasteWithoutConfiguration(link string) {
	s.t.Helper()
	before := s.serverProcesses()
	placeholders := &pageRun{values: s.values}
	var commands []string
	for _, block := range mdtest.ParseBlocks(s.readPage(link)) {
		for _, exchange := range must.Get(mdtest.ParseExchanges(block.Text))(s.t) {
			commands = append(commands, placeholders.expand(exchange.Command))
		}
	}
	output, ok := s.tryRun(strings.Join(commands, "\n"))
	if ok || s.serverProcesses() != before {
		s.t.Fatalf("without the configuration, %s must fail before it stops a server:\n%s", link, output)
	}
}

// prepareMigration follows the migration guide until the servers' certificates would change. dir is
// where the reader runs the page's checks.
func (s *containerSite) prepareMigration(dir string) {
	s.waitForServers()
	s.waitForAttestations(s.uuid)
	mount := dataMountPattern.FindStringSubmatch(s.runChecks(dir))
	if mount == nil {
		s.t.Fatal("the servers' data is in no volume")
	}
	s.values["DATA_DIR"] = mount[1]

	s.follow(migrationGuide, "Describe your hosts", "Choose the value of attest")
	s.mustRun(`sed -i 's/^attest .*/attest = "base"/; /^tenant/a auto_quarantine = true' fleet.toml`)
	s.follow("docs/reference/migrate-containers.md#hand-the-servers-to-omen")
	s.waitForAttestations(s.uuid) // the verifier loads a changed policy after one quote
	s.node.mustRun("dpkg --install packages/omen-agent_*_amd64.deb")
	s.node.measureInstalled("/usr/bin/omen-agent")
}

// finishMigration checks that the site keeps its Keylime agent, UUID and runtime policy.
func (s *containerSite) finishMigration() {
	before := s.servedSerials()
	s.follow(migrationGuide, "Start from Keylime's generated CA")
	s.wantNewCertificates(before)
	s.expect(0, "omen host node1", `attested by Keylime \(policy "base"\), agent `+s.uuid[:8])
	s.expect(0, "keylime_tenant -c reglist", s.uuid)
	s.expect(0, "omen runtime-policy check base node1", "lacks 0 of")
}

// checkTenantScript uses the tenant's script as a site's own scripts would.
func (s *containerSite) checkTenantScript() {
	s.follow("docs/keylime-containers.md#run-keylimes-commands")
	s.expect(0, `printf 'one\ntwo\nthree\n' | while read host; do keylime_tenant -c cvlist >/dev/null 2>&1 && echo $host; done`, `\Aone\ntwo\nthree$`)
	s.expect(0, "cp policy.json "+tenantDir+"/input.json && keylime-policy create runtime --base-policy "+tenantDir+"/input.json --output="+tenantDir+"/new.json && cat "+tenantDir+"/new.json", "/usr/bin/true")
	s.expect(0, "keylime_tenant -c addruntimepolicy --runtime-policy-name from-file --runtime-policy="+tenantDir+"/new.json && keylime_tenant -c listruntimepolicy", "from-file")

	// The script runs the program whose name it has.
	s.mustRun("touch /tmp/on-host && mkdir probe && ln -s /usr/local/bin/keylime_tenant probe/stat")
	s.expect(1, "probe/stat /tmp/on-host", "No such file")

	s.mustRun("openssl genrsa 2048 | openssl rsa -pubout >ima.pem")
	s.expect(0, "omen runtime-policy create signed omen-agent_*_amd64.deb --ima-key ima.pem", `Created runtime policy "signed"`)
}

// checkWritableFileIsRefused makes another user the owner of a file. Neither the tenant nor the verifier may start.
func (s *containerSite) checkWritableFileIsRefused(path string) {
	refusal := path + " belongs to the user nobody"
	s.mustRun("chown nobody " + path)
	s.expect(1, "keylime_tenant -c cvlist", refusal)
	s.expect(1, "systemctl restart keylime_verifier.service")
	s.waitForOutput("journalctl --unit=keylime_verifier.service", refusal)

	s.mustRun("chown root " + path + " && systemctl restart keylime_verifier.service")
	s.waitForServers()
	s.waitForAttestations(s.uuid)
}
