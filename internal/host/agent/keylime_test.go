// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/install/generation"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/tpmsim"
)

func TestMissingBankStopsOnlyFirstInstallation(t *testing.T) {
	testenv.Require(t, testenv.Root(), testenv.Swtpm())
	const attested = "registrar_ip = \"192.0.2.1\"\nip = \"0.0.0.0\"\ncontact_ip = \"192.0.2.2\"\n"
	device := tpmsim.Start(t).Device()
	for name, tc := range map[string]struct {
		bank, settings, address string
		isInstalled, isRefused  bool
	}{
		"active bank":        {bank: "sha256", address: "192.0.2.2"},
		"first installation": {bank: "sm3_256", settings: attested, address: "192.0.2.2", isRefused: true},
		"host gains attest":  {bank: "sm3_256", address: "192.0.2.2", isInstalled: true, isRefused: true},
		"renewal":            {bank: "sm3_256", settings: attested, address: "192.0.2.2", isInstalled: true},
		"without attest":     {bank: "sm3_256"},
	} {
		root := t.TempDir()
		writeFileWithParents(t, root+"/etc/passwd", "root:x:0:0::/:\nkeylime:x:10:10::/:\n")
		writeFileWithParents(t, root+"/etc/keylime/agent.conf", fmt.Sprintf("[agent]\nuuid = \"hash_ek\"\ntpm_hash_alg = %q\n%s", tc.bank, tc.settings))
		if tc.isInstalled {
			must.OK(t, os.MkdirAll(filepath.Join(root, keylimeStore, generation.CurrentName), 0o700))
		}
		c := &config.Config{
			TPM:          config.TPM{Device: device, EventLog: "none"},
			Certificates: []config.Certificate{{Name: "agent", Profile: keylime.Agent, Service: config.Service{Start: []string{"/bin/sleep"}}}},
		}
		installer := &install.Installer{Root: root, Attestation: keylime.Attestation{Registrar: "192.0.2.1", Address: tc.address}}
		err := newTestAgent(c, installer, t.TempDir()).PrepareKeylime(t.Context())
		if strings.Contains(fmt.Sprint(err), "PCR bank sm3_256") != tc.isRefused || (err != nil) != tc.isRefused {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
