// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"crypto/sha256"
	"slices"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/tpmsim"
)

// systemd 261 measures an additional "os-separator" event. A host whose baseline predates that
// version must still pass all event log checks after the upgrade.
func TestOSSeparatorPassesEnforcedChecks(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	logs := recordedLogs(t)
	log := logs[slices.IndexFunc(logs, func(r *recordedLog) bool { return r.name == "rhel8-uefi" })]
	f := &realBootFixture{testMount: newTestMount(t, testStorages(t)["transactional"], "mount-1"), tpm: tpmsim.Device(t, 0), dir: t.TempDir()}
	f.write("config", map[string]any{"virtual_roots": string(tpmsim.TestCA(t).PEM()), "audiences": testAudience})
	f.write("role/boot", map[string]any{
		"way_in": "allow-list", "ek_classes": "virtual", "pcrs": "0,1,2,3,4,5,6,7,8,9", "baselines": "fleet",
		"pcr_values": "monitor", "secure_boot": "monitor", "secure_boot_keys": "monitor", "boot_components": "monitor",
	})
	f.monitorAndPromote(log)
	f.write("role/boot", map[string]any{
		"pcr_values": "off", "secure_boot": "enforce", "secure_boot_keys": "enforce", "boot_components": "enforce",
	})

	login := func(separators int) error {
		must.OK(t, f.boot(log).Close()) // swtpm serves one connection at a time
		digest := sha256.Sum256([]byte("os-separator"))
		for range separators {
			for _, pcr := range []int{0, 1, 2, 3, 4, 5, 6, 7, 9, 12, 13, 14} {
				must.OK(t, f.tpm.Extend(pcr, tpm2.TPMAlgSHA256, digest[:]))
			}
		}
		p := f.openProver()
		defer func() { must.OK(t, p.Close()) }()
		_, _, err := f.tryLogin(p)
		return err
	}
	if err := login(1); err != nil {
		t.Errorf("one separator: %v", err)
	}
	if err := login(2); ruleOf(err) != attest.RuleEventLog {
		t.Errorf("two separators: %v, want %s", err, attest.RuleEventLog)
	}
}
