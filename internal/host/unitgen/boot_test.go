// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/system/unitfile"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

const (
	clientWithoutUnit = "[[certificate]]\nname = \"tls-client\"\nprofile = \"tls-client\"\n"
	secretWithoutUnit = "[[secret]]\nname = \"db\"\n"
)

func TestOrdinaryServicesWaitOnlyForReaderWithoutUnit(t *testing.T) {
	for name, tc := range map[string]struct {
		config string
		want   bool
	}{
		"sealed key":          {clientWithoutUnit, true},
		"key = auto":          {clientWithoutUnit + "key = \"auto\"\n", true},
		"reload command":      {clientWithoutUnit + "service.reload = [\"/bin/true\"]\n", true},
		"secret":              {secretWithoutUnit, true},
		"TPM on a socket":     {"[tpm]\ndevice = \"unix:/run/tpm\"\n" + secretWithoutUnit, true},
		"TPM over TCP":        {"[tpm]\ndevice = \"tcp:127.0.0.1:2321\"\n" + secretWithoutUnit, false},
		"key in a file":       {clientWithoutUnit + "key = \"file\"\n", false},
		"key in the TPM":      {clientWithoutUnit + "key = \"tpm\"\n", false},
		"key with a unit":     {clientWithoutUnit + "service.unit = \"app\"\n", false},
		"secret with a unit":  {secretWithoutUnit + "service.unit = \"app\"\n", false},
		"unit from a profile": {"[[certificate]]\nname = \"nginx\"\nprofile = \"nginx\"\n", false},
		"Keylime":             {testHosts["keylime"].config, false},
	} {
		outDir := must.Get(runGenerator(t, tc.config, []string{defaultDevice}))(t)
		dropIn := must.Get(os.ReadFile(filepath.Join(outDir, unitfile.Unseal+".d/50-order.conf")))(t)
		if got := strings.Contains(string(dropIn), "\nBefore=basic.target\n"); got != tc.want {
			t.Errorf("%s: ordinary services wait: %t", name, got)
		}
		if agent := must.Get(os.ReadFile(filepath.Join(outDir, unitfile.Agent+".d/50-order.conf")))(t); strings.Contains(string(agent), basicTarget) {
			t.Errorf("%s: ordinary services wait for the network", name)
		}
	}
}

func TestSocketActivatedTPMDoesNotWaitForItsClient(t *testing.T) {
	for path, want := range map[string]bool{"/run/tpm": false, "%t/tpm": false, "/run/other": true} {
		root := t.TempDir()
		writeUnitFiles(t, root, map[string]string{"etc/systemd/system/emulator.socket": "[Socket]\nListenStream=" + path + "\n"})
		outDir := must.Get(runGeneratorInRoot(t, root, "[tpm]\ndevice = \"unix:/run/tpm\"\n"+secretWithoutUnit, nil))(t)
		if got := strings.Contains(readDropIns(t, outDir), "Before=basic.target"); got != want {
			t.Errorf("with a socket unit for %s, ordinary services wait: %t", path, got)
		}
	}
}

// cloudInitUnits has the ordering of cloud-init's units on Debian and Ubuntu.
var cloudInitUnits = map[string]string{
	"cloud-init-local.service": "DefaultDependencies=no\nWants=network-pre.target\nAfter=systemd-remount-fs.service\nBefore=network-pre.target sysinit.target\n",
	"cloud-init.service": "DefaultDependencies=no\nWants=cloud-init-local.service systemd-networkd-wait-online.service\n" +
		"After=cloud-init-local.service systemd-networkd-wait-online.service\nBefore=network-online.target sysinit.target systemd-user-sessions.service\n",
	"cloud-final.service": "Wants=network-online.target\nAfter=network-online.target multi-user.target\n",
}

// TestHoldingTheBootCreatesNoOrderingCycle lets systemd check a boot with this machine's units,
// cloud-init, and a certificate for systemd-networkd, which cloud-init waits for.
func TestHoldingTheBootCreatesNoOrderingCycle(t *testing.T) {
	testenv.Require(t, testenv.Program("systemd-analyze"))
	const (
		units  = "usr/lib/systemd/system/"
		config = secretWithoutUnit + "[[certificate]]\nprofile = \"general\"\nservice.unit = \"systemd-networkd\"\n"
	)
	root := t.TempDir()
	must.OK(t, os.CopyFS(filepath.Join(root, units), os.DirFS("/"+units)))
	boot := "[Unit]\nRequires=multi-user.target\nAfter=multi-user.target\nWants=swtpm.service"
	for name := range maxExposure {
		writeUnitFiles(t, root, map[string]string{units + name: string(must.Get(os.ReadFile("../../../dist/systemd/" + name))(t))})
		boot += " " + name
	}
	const command = "[Service]\nExecStart=/bin/true\n"
	for name, order := range cloudInitUnits {
		writeUnitFiles(t, root, map[string]string{units + name: "[Unit]\n" + order + command})
		boot += " " + name
	}
	writeUnitFiles(t, root, map[string]string{units + "boot.target": boot + "\n"})
	dropInDir := filepath.Join(root, "etc/systemd/system")
	verify := func() string {
		// Ignore the exit status, because the root has none of the units' programs.
		out, _ := systemdAnalyze(t, "verify", "--man=no", "--root="+root, "/"+units+"boot.target")
		return out
	}
	generateAndVerify := func(wantHold bool) {
		t.Helper()
		outDir, _ := runGeneratorInRoot(t, root, config, nil) // the error says that systemd-networkd starts early
		must.OK(t, os.RemoveAll(dropInDir))
		must.OK(t, os.CopyFS(dropInDir, os.DirFS(outDir)))
		if got := readDropIns(t, outDir); strings.Contains(got, "Before=basic.target") != wantHold {
			t.Errorf("ordinary services must wait: %t\n%s", wantHold, got)
		}
		if out := verify(); strings.Contains(out, "ordering cycle") {
			t.Error(out)
		}
	}
	generateAndVerify(true)

	writeUnitFiles(t, root, map[string]string{units + "swtpm.service": "[Unit]\nBefore=" + unitfile.Unseal + "\n" + command})
	if out := verify(); !strings.Contains(out, "ordering cycle") {
		t.Errorf("systemd does not find the cycle through an ordinary service:\n%s", out)
	}
	generateAndVerify(false)
}

func TestUnsealUnitHasTimeLimits(t *testing.T) {
	text := string(must.Get(os.ReadFile("../../../dist/systemd/" + unitfile.Unseal))(t))
	for _, limit := range []string{"TimeoutStartSec=3min", "TimeoutStopSec=5s"} { // a oneshot unit has no start limit by default
		if !strings.Contains(text, "\n"+limit+"\n") {
			t.Errorf("a hung TPM blocks the boot without %s", limit)
		}
	}
}
