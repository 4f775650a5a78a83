// SPDX-License-Identifier: Apache-2.0

//go:build vm

package quickstart

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
)

const (
	kernelIMALog = "/sys/kernel/security/ima/ascii_runtime_measurements"

	keylimeGuide     = "docs/keylime.md#set-up-keylime-with-omen"
	quarantineGuide  = "docs/keylime.md#quarantine-hosts-that-fail-keylime-attestation"
	updateGuide      = "docs/reference/runtime-policies.md#update-hosts-that-have-a-runtime-policy"
	requirementGuide = "docs/keylime.md#withhold-secrets-from-unattested-hosts"
	quickRebootGuide = "docs/reference/keylime.md#a-host-fails-with-imapcr_mismatch-after-a-reboot"
)

// A site is a server with OpenBao and Keylime, and the guest that it attests.
type site struct {
	*keylimeEnv
	guest  *guest
	uuid   string // of the guest's Keylime agent
	policy string // matches what "omen host" prints about the guest's runtime policy

	wantAdditions string // see withoutReset
}

// newSite boots a server and a guest, neither of which has omen-agent yet.
func newSite(t *testing.T, image guestImage) *site {
	t.Helper()
	s := &site{keylimeEnv: newKeylimeEnvFromImage(t, "debian-tenant.tar"), policy: `policy "base"`}
	s.WriteFile("/etc/systemd/system/network.service", fmt.Sprintf(networkUnit, hostAddress(s.name)))
	s.mustRun("systemctl enable network.service openbao.service")
	s.serveUpdates(image)
	s.guest = s.addGuest("node1", image)
	if s.guest.emulated { // a quote every two seconds would take half of its time
		s.WriteFile("/etc/keylime/verifier.conf.d/10-slow.conf", "[verifier]\nquote_interval = 6\n")
	}
	return s
}

// enrolGuest follows the Keylime guide until the verifier checks the guest's identity. It adds the
// given lines to the guest's table.
func (s *site) enrolGuest(lines ...string) {
	s.follow(keylimeGuide, "1. Create the CAs", "2. Describe your hosts")
	for _, line := range lines {
		s.mustRun(`sed -i '/^\[host.node1\]/a ` + line + `' fleet.toml`)
	}
	s.follow(keylimeGuide, "3. Apply the file")
	s.uuid = s.runAndMatch("0", "omen host node1", `agent ([0-9a-f]{64})`)
}

// A siteStep is an event in the life of a site.
type siteStep struct {
	name string
	run  func()
}

// stayAttested runs the steps in order, and checks after each step that the guest is attested.
func (s *site) stayAttested(steps []siteStep) {
	for _, step := range steps {
		start := time.Now()
		step.run()
		s.wantAttested()
		s.t.Logf("attested after %s (%s)", step.name, time.Since(start).Round(time.Second))
	}
}

func (s *site) node() keylimeNode { return keylimeNode{s.guest.debianHost} }

// follow runs sections of a page of the manual.
func (s *site) follow(path string, sections ...string) {
	s.t.Helper()
	s.runPage(s.node(), page{path: path, sections: sections, events: map[string]func(*pageRun){
		"reboot":    func(*pageRun) { s.guest.reboot() },
		"violation": func(*pageRun) { s.waitForHostState(s.node(), "quarantined") },
	}})
}

// wantAttested checks that the verifier accepts new quotes, and that Omen agrees. A host that is
// active has not been quarantined since the test last enabled it.
func (s *site) wantAttested() {
	s.t.Helper()
	s.wantNoViolation() // fails sooner than the next line, and names the file
	s.waitForAttestations(s.uuid)
	s.waitForKeylimeState(s.node(), "attested")
	s.wantNoViolation()
	s.runAndMatch("0", "omen host node1", `^state +active`, s.policy)
	if count := s.countAdditions(); s.wantAdditions != "" && count != s.wantAdditions {
		s.t.Fatalf("attestation was reset: the agent had been added %s times, and now %s times", s.wantAdditions, count)
	}
	s.wantAdditions = ""
}

// loggedViolations returns the verifier's log lines about files that the policy does not allow.
func (s *site) loggedViolations() string {
	s.t.Helper()
	return s.mustRun(`set -o pipefail; journalctl --output=cat --unit=keylime_verifier | sed -n '/not found in allowlist\|Hashes for file\|IMA ERRORS/p'`)
}

func (s *site) wantNoViolation() {
	s.t.Helper()
	if violations := s.loggedViolations(); violations != "" {
		s.t.Fatalf("the guest has violated its policy:\n%s", violations)
	}
}

// withoutReset wraps a step during which the Keylime agent must not be added to the verifier again. The
// next call of wantAttested checks that.
func (s *site) withoutReset(step func()) func() {
	return func() {
		before := s.countAdditions()
		step()
		s.wantAdditions = before
	}
}

// countAdditions returns how often the guest's Keylime agent has been added to the verifier.
func (s *site) countAdditions() string {
	s.t.Helper()
	return s.mustRun("journalctl --output=cat --unit=keylime_verifier | grep -c 'response for adding agent.*" + s.uuid + "'")
}

// change runs a step, and checks that it changes the output of a command on the guest.
func (s *site) change(command string, step func()) {
	s.t.Helper()
	before := s.guest.mustRun(command)
	step()
	if s.guest.mustRun(command) == before {
		s.t.Fatalf("%s still prints %s", command, before)
	}
}

// firstBlock returns the first code block of a page of the manual.
func (s *site) firstBlock(path string) string {
	text := must.Get(mdtest.ReadPage(filepath.Join(s.tools.Module, path)))(s.t)
	return mdtest.ParseBlocks(string(text))[0].Text
}

// runUnknownProgram runs a program as an unprivileged user, in the directory that the initrd's tool
// uses by default. The policy must not exclude that directory.
func (s *site) runUnknownProgram(program string) {
	s.guest.mustRun("setpriv --reuid=nobody sh -ec 'install -D /usr/bin/true $0; echo >>$0; $0' " + program)
	s.waitForViolation(s.uuid)
	if violations := s.loggedViolations(); !strings.Contains(violations, program) {
		s.t.Errorf("the verifier's log does not name %s:\n%s", program, violations)
	}
	s.follow(quarantineGuide, "Find out why a host was quarantined")
	s.guest.runAndMatch("3", "omen-agent renew", "refused")
}
