// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/tpmsim"
)

const (
	virtualMachineGuide = "docs/tpms.md#use-omen-on-virtual-machines"
	// The hypervisor is a container, which cannot create cgroups or device nodes for QEMU.
	nestedLibvirtConfig = "cgroup_controllers = []\nnamespaces = []\nremember_owner = 0\n"
	domainTemplate      = `<domain type='qemu'><name>%s</name><memory unit='MiB'>64</memory>
<os><type arch='x86_64' machine='q35'>hvm</type></os><features><acpi/></features><devices>%s</devices></domain>`
)

// TestQuickStartWithLibvirtTPMs lets libvirt create two TPMs and their CA. The quick start's machines are
// containers that take over these TPMs, because emulated guests would need an hour.
func TestQuickStartWithLibvirtTPMs(t *testing.T) {
	s := newMachinesOfQuickStart(t)
	hypervisor := s.startHypervisor()
	must.OK(t, s.PowerOff())
	s.replaceTPM(createLibvirtTPM(hypervisor, s.tools.Module, "bao"))
	s.boot()
	s.node.powerOff()
	s.node.replaceTPM(createLibvirtTPM(hypervisor, s.tools.Module, "node1"))
	s.node.powerOn()

	// The README links to this step only for its first command.
	steps := readSteps(t, s.tools.Module, page{path: virtualMachineGuide, sections: []string{"2. Trust the hypervisor's CA"}})
	s.mustRun("rm tpm-roots.pem && " + steps.commands[0].Command)
	must.OK(t, hypervisor.PowerOff())
	s.followQuickStart()
	s.mustRun("cat /etc/profile.d/openbao.sh >>.profile")
	s.pollFaster()
	s.expect(0, "omen renew node1")
	s.waitForKeylimeState(s.node, "attested")
	s.waitForNoProblems()
}

// startHypervisor boots a host with libvirt, which the server reaches as root@hypervisor.
func (s *containerSite) startHypervisor() *debianHost {
	h := newHostFromImage(s.t, s.tools, "debian-libvirt.tar", "web5")
	h.WriteFile("/etc/libvirt/qemu.conf", nestedLibvirtConfig)
	h.writePrivateFile("/root/.ssh/authorized_keys", s.sshKey)
	h.boot()
	s.mustRun(`printf 'Host hypervisor\n  HostName web5\n' >.ssh/config && ssh-keyscan -t ed25519 web5 >>.ssh/known_hosts`)
	return h
}

// createLibvirtTPM starts a domain with the guide's device, and returns a copy of the TPM that libvirt has created.
func createLibvirtTPM(hypervisor *debianHost, module, name string) *tpmsim.State {
	t := hypervisor.t
	t.Helper()
	guide := must.Get(mdtest.ReadPage(filepath.Join(module, virtualMachineGuide)))(t)
	hypervisor.WriteFile("/root/domain.xml", fmt.Sprintf(domainTemplate, name, regexp.MustCompile(`<tpm .*</tpm>`).Find(guide)))
	hypervisor.mustRun("virsh define domain.xml && virsh start --paused " + name + " && virsh destroy " + name)
	dir := t.TempDir()
	must.OK(t, os.CopyFS(dir, os.DirFS(filepath.Join(hypervisor.RootDir(), "var/lib/libvirt/swtpm", hypervisor.mustRun("virsh domuuid "+name), "tpm2"))))
	return must.Get(tpmsim.OpenState(dir))(t)
}
