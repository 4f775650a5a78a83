// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// TestHostWithOnlyAnAddressEnrols covers the check that the migration guide runs before it stops Keylime.
func TestHostWithOnlyAnAddressEnrols(t *testing.T) {
	f := startTestEnv(t).newFixture(t)
	h := f.newBareHost()
	must.OK(t, h.WriteFile(testnet.AgentConfig, fmt.Appendf(nil, "[tpm]\ndevice = %q\n", h.TPM.Device()), 0o644))
	h.startSSH("root", 22)
	table := fmt.Sprintf("[host.%s]\naddress = %q\n", h.Name, h.IP)

	// Without --virtual-roots, OpenBao refuses the software TPM.
	f.runAsOperator(0, "omen init --yes --domain "+testnet.Domain)
	f.writeFleet(table)
	f.wantContains(f.runAsOperator(exitOther, "omen apply --yes"), "refused: ek-certificate")
	f.wantContains(h.run(exitInvalid, "omen-agent uninstall"), nothingToUndo)

	f.initialize()
	f.apply(table)
	f.wantContains(f.runAsOperator(0, "omen status"), "healthy")
	f.apply(table, h.Name)
	h.wantSomethingToUndo()

	table += fmt.Sprintf("tls-client = %q\n", h.FQDN())
	f.writeFleet(table)
	f.runAsOperator(exitWaiting, "omen plan")
	f.apply(table)
	f.wantNames(h.leafCertificates("/etc/ssl/omen/tls-client/*")[0], h.FQDN())
	h.run(0, "rm -r "+config.LastValidDir) // leaves only the certificate's record
	h.wantSomethingToUndo()
}

const nothingToUndo = "nothing to undo"

// wantSomethingToUndo checks that a joined host does not pass for a new host when it loses its agent.toml.
func (h *host) wantSomethingToUndo() {
	h.f.Helper()
	h.run(0, "mv "+testnet.AgentConfig+" "+testnet.AgentConfig+".lost")
	if output := h.run(exitInvalid, "omen-agent uninstall"); strings.Contains(output, nothingToUndo) {
		h.f.Error(output)
	}
	h.run(0, "mv "+testnet.AgentConfig+".lost "+testnet.AgentConfig)
}
