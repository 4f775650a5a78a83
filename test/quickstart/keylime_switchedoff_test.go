// SPDX-License-Identifier: Apache-2.0

//go:build keylimeagent

package quickstart

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/debian"
)

// secretUserUnit fails without the secret, and records each start.
const secretUserUnit = `[Unit]
After=omen-agent.service
[Service]
ExecStart=/bin/sh -ec "test -s ` + secretFile + `; echo %N >>/run/starts; exec sleep infinity"
[Install]
WantedBy=multi-user.target
`

// Omen knows that shop.service uses the secret, and knows nothing of blog.service.
func TestHostThatWasOffKeepsItsSecrets(t *testing.T) {
	s := newRequiringSite(t, pullFleet, debian.KeylimeAgentService)
	s.node.WriteFile("/etc/systemd/system/shop.service", secretUserUnit)
	s.node.WriteFile("/etc/systemd/system/blog.service", secretUserUnit)
	s.node.mustRun("systemctl enable --now shop.service blog.service nginx.service")
	s.mustRun(`echo 'secret.shop.service.unit = "shop.service"' >>fleet.toml && omen apply --yes`)
	s.bootAfterNight()
	s.bootAfterWeekend()

	// Keylime has attested this boot, so the next restriction deletes the secret at once.
	s.node.mustRun("systemctl stop omen-agent.service " + s.unit)
	s.waitForRestriction(true)
	s.wantNoSecret()
}

// bootAfterNight boots the node while the registrar is down, and while its new policy is missing.
func (s *requiringSite) bootAfterNight() {
	s.node.powerOff()
	s.mustRun(`sed 's/"base"/"mistyped"/' fleet.toml >mistyped.toml`)
	s.waitForKeylimeState(s.node, "given-up")
	s.mustRun("omen apply --yes --no-ssh --file mistyped.toml; bao read -format=json auth/tpm/keylime | grep mistyped")
	s.waitForRestriction(true)
	s.mustRun("systemctl stop keylime_registrar.service")
	s.node.powerOn()
	s.node.waitForOutput("omen-agent secrets", "not updated while this host is restricted")
	s.node.mustRun("systemctl restart omen-agent.service; ! omen-agent secrets")
	s.wantServicesUndisturbed()

	s.mustRun("systemctl start keylime_registrar.service")
	s.waitForSuccess("keylime_tenant -c reglist")
	s.node.mustRun("systemctl restart " + s.unit) // it may have given up on the registrar
	s.waitForRestriction(false)
	s.expect(0, "bao read -format=json auth/tpm/keylime", `"policy": "base"`)
	s.node.waitForSuccess("omen-agent secrets")
	s.wantServicesUndisturbed()
}

// bootAfterWeekend boots the node after its certificates have expired.
func (s *requiringSite) bootAfterWeekend() {
	s.mustRun(`echo 'ttl = "5m"' >>fleet.toml && omen apply --yes`)
	s.waitForKeylimeState(s.node, "attested")
	s.node.mustRun("systemctl stop omen-agent.service && omen-agent renew")
	expiry := strings.TrimSpace(s.mustRun("date --date='5 minutes' +%s"))
	s.node.powerOff()
	s.waitForRestriction(true)
	s.waitForSuccess("test $(date +%s) -gt " + expiry)

	s.mustRun("systemctl stop omen-agent.service") // without polls, the node stays restricted
	s.node.powerOn()
	s.wantServicesUndisturbed()
	s.node.waitForSuccess("systemctl is-active nginx.service && ! openssl x509 -checkend 0 -in /etc/nginx/omen/nginx.pem")
	s.node.waitForOutput("journalctl --boot --unit=omen-agent", "kind=renewal") // the first renewal has ended
	for command, exitCode := range map[string]int{"status": 0, "doctor": 3, "renew --certificate nginx": 6} {
		output := s.node.expect(exitCode, "omen-agent "+command+" 2>&1", "restricts this host")
		for _, hint := range []string{"omen-agent renew", "omen enable", "restart omen-agent-unseal"} {
			if strings.Contains(output, hint) {
				s.t.Errorf("%s suggests %q for a consequence of the restriction", command, hint)
			}
		}
	}
	s.mustRun("systemctl start omen-agent.service")
	s.waitForRestriction(false)
	s.node.waitForSuccess("systemctl is-active nginx.service && openssl x509 -checkend 0 -in /etc/nginx/omen/nginx.pem")
	s.node.waitForSuccess("omen-agent secrets")
	s.wantServicesUndisturbed()
}

// wantServicesUndisturbed checks that both services run, and have started only once since the boot.
func (s *requiringSite) wantServicesUndisturbed() {
	s.t.Helper()
	s.node.waitForSuccess("grep shop /run/starts && grep blog /run/starts")
	s.node.expect(0, "test -s "+secretFile+" && systemctl is-active shop && systemctl is-active blog && wc -l </run/starts", "^2$")
}
