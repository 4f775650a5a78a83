// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import "testing"

// brokenServersScript publishes the tag "broken", whose verifier destroys its database and never listens.
const brokenServersScript = `set -e
for component in registrar tenant; do podman tag quay.io/keylime/keylime_$component:{v7.14.3,broken}; done
podman create --name broken quay.io/keylime/keylime_verifier:v7.14.3
podman commit --quiet --change 'ENTRYPOINT ["sh", "-c", "echo converted >/var/lib/keylime/cv_data.sqlite; sleep 1d"]' broken quay.io/keylime/keylime_verifier:broken
podman rm broken`

// sudoUserScript leaves only the user "admin" with the operator's key.
const sudoUserScript = `set -e
useradd --create-home admin
echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin
mv .ssh /home/admin/
chown -R admin /home/admin/.ssh`

// TestSetupUpdatesKeylime takes the site of the Keylime guide through a wrong first tag, an update of the servers
// that is interrupted and fails, one that succeeds, and an update of the Keylime agent under a runtime policy.
func TestSetupUpdatesKeylime(t *testing.T) {
	s := newSeparateSite(t)
	s.servers.mustRun(brokenServersScript)
	s.servers.mustRun("dpkg --install packages/omen_*_amd64.deb")
	s.servers.interruptBrokenSetup()
	s.attestNewSite()
	s.assignPolicy()

	s.servers.interruptBrokenSetup()
	s.servers.expect(1, "omen-setup keylime-servers --tag broken", "Continuing the update", "so v7.14.3 runs again")
	s.servers.expect(0, "podman ps --format '{{.Image}}'", "verifier:v7.14.3", "registrar:v7.14.3")
	s.wantAttestedUnderPolicy()

	s.servers.mustRun("for name in quay.io/keylime/keylime_{verifier,registrar,tenant}; do podman tag $name:{v7.14.3,v7.99.0}; done")
	s.mustRun(`scp "$BAO_CACERT" keylime:/etc/openbao-ca.pem`)
	s.servers.mustRun("BAO_ADDR=https://bao.example.test:8200 BAO_CACERT=/etc/openbao-ca.pem BAO_TOKEN=" + s.rootToken + " omen-setup protect && touch before-update")
	s.values["TAG"] = "v7.99.0"
	s.follow("docs/upgrade.md#upgrade-the-servers-images")
	s.servers.expect(0, "find /var/lib/omen-backup -newer before-update", `\.zip$`)
	s.servers.expect(0, "omen-setup keylime-servers && podman ps --format '{{.Image}}'", "verifier:v7.99.0", "registrar:v7.99.0")
	s.wantAttestedUnderPolicy()

	s.node.mustRun(sudoUserScript)
	s.mustRun(`echo 'ssh_user = "admin"' >>fleet.toml`)
	s.publishAgentImage("v0.2.10")
	s.expect(1, "cd / && omen-setup keylime-agent --tag v0.2.10 admin@node1", "its runtime policy is unknown")
	s.follow("docs/upgrade.md#update-to-a-newer-image")
	s.node.expect(0, "tail -c 8 /proc/$(systemctl show --value -p MainPID keylime_agent)/root/usr/bin/keylime_agent", `^v0\.2\.10$`)
	s.node.measureAgentImage()
	s.wantAttestedUnderPolicy()
	s.expect(0, "omen-setup keylime-agent --tag v0.2.10 node1", "already has the Keylime agent v0.2.10")

	s.node.violatePolicy()
	s.servers.waitForViolation(s.uuid)
}

// interruptBrokenSetup ends omen-setup once the servers with the tag "broken" have changed the database.
func (e *keylimeEnv) interruptBrokenSetup() {
	e.t.Helper()
	e.mustRun("systemd-run --unit=setup --collect omen-setup keylime-servers --tag broken")
	e.waitForSuccess("grep -x converted $(podman volume inspect --format '{{.Mountpoint}}' keylime)/cv_data.sqlite")
	e.t.Log(e.mustRun("systemctl stop setup.service; journalctl --output=cat --identifier=omen-setup"))
}

func (s *separateSite) wantAttestedUnderPolicy() {
	s.t.Helper()
	s.waitForAttestations(s.uuid)
	s.waitForOutput("omen host node1", `attested by Keylime \(policy "base"\)`)
	s.servers.expect(0, "omen runtime-policy check base "+s.uuid, "lacks 0 of")
}
