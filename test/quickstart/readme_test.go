// SPDX-License-Identifier: Apache-2.0

//go:build long || keylimeagent

package quickstart

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/tpmsim"
)

const quickStart = "README.md#quick-start"

// TestReadmeQuickStart runs the README's commands on two machines that have only Podman and stand-ins for
// Keylime's images. make has run the first command, which builds the packages.
func TestReadmeQuickStart(t *testing.T) {
	s := newMachinesOfQuickStart(t)
	if count := countCommands(t, s.tools.Module); count != 9 {
		t.Errorf("the quick start has %d commands and files, but promises eight commands and one file", count)
	}
	s.followQuickStart()
	s.unsealKey = s.values["UNSEAL_KEY"]
	s.mustRun("cat /etc/profile.d/openbao.sh >>.profile")
	s.pollFaster()
	s.uuid = s.mustRun(verifierAgentCommand + " | grep -oE '[0-9a-f-]{36,}'")
	s.waitForAttestations(s.uuid)
	s.follow("README.md#what-you-see")
	s.follow("docs/keylime.md#show-when-a-host-was-attested")
	s.expect(0, "journalctl --identifier omen-agent OMEN_HOST=node1", "added an agent")

	before := s.mustRun("systemctl show --value --property=InvocationID " + serverUnits)
	s.expect(0, "omen-setup keylime-servers && omen-setup keylime-agent node1", "node1: already has the Keylime agent")
	s.expect(0, "systemctl show --value --property=InvocationID "+serverUnits, `\A`+before+`$`)

	s.expect(0, "omen-setup keylime-agent bao", "bao: installed the Keylime agent")
	s.renew()
	s.expect(0, "stat -L -c %U:%a /etc/keylime/certs/tenant.key", "^root:[46]00$")
	s.expect(0, "omen renew node1")

	s.node.powerOff()
	s.node.powerOn()
	s.waitForAttestations(s.uuid)
	s.rebootWithSealedKeys()
	s.waitForKeylimeState(s.node, "attested")
}

// followQuickStart adds the option that the README names for virtual machines.
func (s *containerSite) followQuickStart() {
	s.t.Helper()
	s.values["omen init"] = "omen init --virtual-roots tpm-roots.pem"
	defer delete(s.values, "omen init")
	runPage(s.t, s.tools.Module, page{path: quickStart, values: s.values, untrustedTPMs: true, hasBuildStep: true}, s.debianHost)
}

// countCommands counts a written file as one command.
func countCommands(t *testing.T, module string) (count int) {
	for _, block := range mdtest.ParseBlocks(string(must.Get(mdtest.ReadPage(filepath.Join(module, quickStart)))(t))) {
		switch block.Lang {
		case "console":
			count += len(must.Get(mdtest.ParseExchanges(block.Text))(t)) + strings.Count(block.Text, "&&")
		case "sh":
			count += strings.Count(block.Text, "\n")
		default:
			count++
		}
	}
	return count
}

// newMachinesOfQuickStart boots two machines with what the README asks for.
func newMachinesOfQuickStart(t *testing.T) *containerSite {
	t.Helper()
	runtime.LockOSThread() // the containers are killed when this thread exits
	tools := must.Get(testnet.FindTools())(t)
	createBridge(t)
	private, public := newSSHKeyPair(t)
	bao := newHostFromImage(t, tools, "debian-containers.tar", "bao",
		openbaoPackage(t)+":/root/openbao_2.7.4_linux_amd64.deb", buildKeylimeImage(t, tools)+":/opt/image.tar")
	bao.writePrivateFile("/root/.ssh/id_ed25519", private)
	bao.WriteFile("/root/tpm-roots.pem", string(tpmsim.TestCA(t).PEM()))
	bao.WriteFile("/etc/systemd/system/network.service", fmt.Sprintf(networkUnit, hostAddress(bao.name)))
	bao.boot()
	logOnFailure(bao)
	bao.mustRun("ln -s packages/*_amd64.deb . && systemctl enable network.service && systemctl disable nginx.service")
	s := &containerSite{keylimeEnv: &keylimeEnv{debianHost: bao, tools: tools, sshKey: public}, engine: "podman", values: map[string]string{}}
	s.startEngine(s.engine)
	s.mustRun("sh -c '" + importImagesScript + "' podman")
	s.addNodeWithoutKeylime("debian-web.tar")
	s.publishAgentImage("v0.2.9")
	return s
}

// openbaoPackage returns the package in $OPENBAO_DEB. If the variable is unset, it builds a package
// from the local bao binary.
func openbaoPackage(t *testing.T) string {
	t.Helper()
	if deb := os.Getenv("OPENBAO_DEB"); deb != "" {
		return deb
	}
	bao, err := baotest.FindBao()
	must.OK(t, err)
	deb, err := debian.BuildOpenBaoPackage(t.Context(), bao, t.TempDir())
	must.OK(t, err)
	return deb
}
