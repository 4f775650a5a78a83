// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import "testing"

// TestKeylimeUnderPodmanStartsNew follows the containers page for a new site with Podman's Quadlet.
func TestKeylimeUnderPodmanStartsNew(t *testing.T) {
	const quadletFile = " /etc/containers/systemd/keylime_verifier.container"
	s := newContainerSite(t, "podman")
	s.follow("docs/keylime-containers.md#use-podman")
	s.attestNewSite()
	s.follow("docs/keylime-containers.md#run-keylimes-commands")
	s.expect(0, "omen runtime-policy create base omen-agent_*_amd64.deb", `Created runtime policy "base"`)
	s.renew()
	s.expect(1, "journalctl --unit='keylime_*' | grep SIGKILL")
	s.rebootWithSealedKeys()

	s.mustRun(`sed -i '/^\[Container\]/a Environment=KEYLIME_VERIFIER_ENABLE_AGENT_MTLS=False'` + quadletFile)
	s.follow("docs/keylime-containers.md#restart-or-stop-a-server")
	s.wantVariableNamed("KEYLIME_VERIFIER_ENABLE_AGENT_MTLS")
	s.mustRun("sed -i /AGENT_MTLS/d" + quadletFile)
	s.follow("docs/keylime-containers.md#restart-or-stop-a-server")
	s.waitForServers()
	s.expect(0, "omen-agent verify")
}
