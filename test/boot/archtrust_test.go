// SPDX-License-Identifier: Apache-2.0

//go:build long

package boot_test

import (
	"strings"

	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/testutil/testnet"
)

// archLayoutScript replaces Debian's trust store with one like that of Arch Linux. The real p11-kit
// reads the anchors and writes the bundle. Only the paths and the wrapper script are imitations.
const archLayoutScript = `rm -rf /usr/sbin/update-ca-certificates /usr/local/share/ca-certificates
mkdir -p /etc/ca-certificates/trust-source/anchors /etc/ca-certificates/extracted /etc/pkcs11/modules
cat >/etc/pkcs11/modules/p11-kit-trust.module <<END
module: p11-kit-trust.so
trust-policy: yes
x-init-reserved: paths=/etc/ca-certificates/trust-source
END
cat >/usr/bin/update-ca-trust <<END
#!/bin/sh
exec trust extract --overwrite --comment --format=pem-bundle --filter=ca-anchors --purpose=server-auth /etc/ca-certificates/extracted/tls-ca-bundle.pem
END
chmod +x /usr/bin/update-ca-trust`

// checkArchTrustStore adds the root CA to an Arch-style trust store and removes it again. Both
// times, the agent must print a note that running programs need to be restarted.
func (h *testHost) checkArchTrustStore() {
	const verify = `openssl verify -no-CApath -no-CAstore -CAfile /etc/ca-certificates/extracted/tls-ca-bundle.pem "$1"`
	h.runScript(archLayoutScript)
	head, _, _ := strings.Cut(h.Env.Auth.AgentTOML(nil), "[keylime]")
	certificate := head + "\n[[certificate]]\nname = \"openbao\"\nprofile = \"openbao\"\n[certificate.service]\naction = \"none\"\n"
	for _, step := range []struct{ table, check string }{
		{"[[certificate]]\nname = \"trust\"\nprofile = \"trust-any-name\"\n", verify},
		{"", "! " + verify},
	} {
		h.writeAgentConfig(certificate + step.table)
		if output := h.MustRun("omen-agent", "renew"); !strings.Contains(output, program.TrustChangeNote) {
			h.T.Errorf("renew does not mention a restart:\n%s", output)
		}
		h.runScript(step.check, testnet.AnchorFile)
	}
}
