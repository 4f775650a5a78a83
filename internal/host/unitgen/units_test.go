// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"funlab.casa/omen/internal/system/unitfile"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

// maxExposure maps each packaged unit to the highest exposure level that "systemd-analyze security"
// may report for it, in tenths.
var maxExposure = map[string]int{unitfile.Agent: 30, unitfile.Unseal: 13}

// newRootWithDropIns creates a root directory with the packaged units, the targets that they refer
// to, and the generated drop-ins for config.
func newRootWithDropIns(t *testing.T, config string, existingPaths []string) (root string) {
	t.Helper()
	root = t.TempDir()
	writeFile := func(name, text string, mode os.FileMode) {
		path := filepath.Join(root, name)
		must.OK(t, os.MkdirAll(filepath.Dir(path), 0o755))
		must.OK(t, os.WriteFile(path, []byte(text), mode))
	}
	for name := range maxExposure {
		text, err := os.ReadFile("../../../dist/systemd/" + name)
		must.OK(t, err)
		writeFile("etc/systemd/system/"+name, string(text), 0o644)
	}
	writeFile("usr/bin/omen-agent", "", 0o755)
	for _, name := range []string{"sysinit", "basic", "shutdown", "multi-user", "local-fs", "network-online"} {
		writeFile("etc/systemd/system/"+name+".target", "[Unit]\n", 0o644)
	}
	outDir, err := runGenerator(t, config, existingPaths)
	must.OK(t, err)
	must.OK(t, os.CopyFS(filepath.Join(root, "etc/systemd/system"), os.DirFS(outDir)))
	return root
}

func systemdAnalyze(t *testing.T, args ...string) (string, error) {
	t.Helper()
	command := exec.Command("systemd-analyze", args...)
	command.Env = append(os.Environ(), "SYSTEMD_LOG_TARGET=console", "SYSTEMD_LOG_COLOR=no")
	out, err := command.CombinedOutput()
	return string(out), err
}

// TestUnitsPassSystemdVerify runs "systemd-analyze verify" on the units with the drop-ins of each
// test host. The command prints nothing if the units are valid.
func TestUnitsPassSystemdVerify(t *testing.T) {
	testenv.Require(t, testenv.Program("systemd-analyze"))
	for name, tc := range testHosts {
		t.Run(name, func(t *testing.T) {
			root := newRootWithDropIns(t, tc.config, tc.existingPaths)
			for unit := range maxExposure {
				out, err := systemdAnalyze(t, "verify", "--man=no", "--root="+root, filepath.Join("/etc/systemd/system", unit))
				if err != nil || out != "" {
					t.Errorf("%s: %v\n%s", unit, err, out)
				}
			}
		})
	}
}

// TestDropInsCreateNoOrderingCycle configures a certificate for systemd-networkd, and checks that
// systemd finds no ordering cycle among this machine's units and the agent's. As a control, it
// checks that the usual Before= ordering does create a cycle.
func TestDropInsCreateNoOrderingCycle(t *testing.T) {
	testenv.Require(t, testenv.Program("systemd-analyze"))
	const networkd = "systemd-networkd.service"
	root := t.TempDir()
	must.OK(t, os.CopyFS(filepath.Join(root, "usr/lib/systemd/system"), os.DirFS("/usr/lib/systemd/system")))
	for name := range maxExposure {
		text, err := os.ReadFile("../../../dist/systemd/" + name)
		must.OK(t, err)
		writeUnitFiles(t, root, map[string]string{"usr/lib/systemd/system/" + name: string(text)})
	}
	writeUnitFiles(t, root, map[string]string{"usr/bin/omen-agent": "#!/bin/sh\n"})
	must.OK(t, os.Chmod(filepath.Join(root, "usr/bin/omen-agent"), 0o755))
	must.OK(t, os.Symlink("usr/bin", filepath.Join(root, "bin")))
	writeUnitFiles(t, root, map[string]string{"etc/systemd/system/multi-user.target.wants/" + networkd: "->/usr/lib/systemd/system/" + networkd})
	outDir, err := runGeneratorInRoot(t, root, "[[certificate]]\nprofile=\"general\"\n[certificate.service]\nunit = \""+networkd+"\"\n", []string{"/dev/tpmrm0"})
	if err == nil || !regexp.MustCompile(": "+networkd+", .*network-online.target, "+unitfile.Agent+`\)$`).MatchString(err.Error()) {
		t.Errorf("the ordering chain is not reported: %v", err)
	}
	must.OK(t, os.CopyFS(filepath.Join(root, "etc/systemd/system"), os.DirFS(outDir)))
	const cycleMessage = "ordering cycle"
	verify := func() string {
		// Ignore the exit status, because this machine's units may have unrelated problems.
		out, _ := systemdAnalyze(t, "verify", "--man=no", "--root="+root, "/usr/lib/systemd/system/"+unitfile.Agent, "/usr/lib/systemd/system/"+networkd)
		return out
	}
	if out := verify(); strings.Contains(out, cycleMessage) {
		t.Errorf("%s", out)
	}
	writeUnitFiles(t, root, map[string]string{"etc/systemd/system/" + unitfile.Agent + ".d/60-ring.conf": "[Unit]\nBefore=" + networkd + "\n"})
	if out := verify(); !strings.Contains(out, cycleMessage) {
		t.Errorf("systemd does not find the deliberate cycle:\n%s", out)
	}
}

// TestSandboxExposureIsWithinLimit runs "systemd-analyze security" on the units, both as packaged
// and with the drop-ins of a Keylime host.
func TestSandboxExposureIsWithinLimit(t *testing.T) {
	testenv.Require(t, testenv.Program("systemd-analyze"))
	for name, tc := range map[string]struct {
		config        string
		existingPaths []string
	}{"as shipped": {}, "keylime": {testHosts["keylime"].config, testHosts["keylime"].existingPaths}} {
		root := newRootWithDropIns(t, tc.config, tc.existingPaths)
		for unit, limit := range maxExposure {
			out, err := systemdAnalyze(t, "security", "--offline=true", "--no-pager", "--root="+root,
				"--threshold="+strconv.Itoa(limit), filepath.Join(root, "etc/systemd/system", unit))
			match := regexp.MustCompile(`Overall exposure level for .*: ([0-9.]+)`).FindStringSubmatch(out)
			if err != nil || match == nil {
				t.Errorf("%s, %s: %v\n%s", name, unit, err, out)
				continue
			}
			t.Logf("%s, %s: %s", name, unit, match[1])
		}
	}
}

// TestUnitFilesJustifySandboxExceptions checks that a comment in the unit file justifies every
// setting that "systemd-analyze security" flags.
func TestUnitFilesJustifySandboxExceptions(t *testing.T) {
	testenv.Require(t, testenv.Program("systemd-analyze"))
	reasons := map[string]string{
		"SystemCallFilter=~@privileged": "privileged calls", "RootDirectory=/RootImage=": "RootDirectory=",
		"User=/DynamicUser=": "runs as root", "CapabilityBoundingSet=~CAP_(DAC_*|FOWNER|IPC_OWNER)": "DAC_OVERRIDE opens",
		"CapabilityBoundingSet=~CAP_(CHOWN|FSETID|SETFCAP)": "CHOWN and FOWNER give", "CapabilityBoundingSet=~CAP_SET(UID|GID|PCAP)": "SETUID and SETGID switch",
		"RestrictAddressFamilies=~AF_UNIX": "AF_UNIX is needed", "RestrictAddressFamilies=~AF_(INET|INET6)": "Network access is allowed",
		"ProtectHome=": "ProtectHome=", "PrivateTmp=": "PrivateTmp=", "ProtectSystem=": "most of ProtectSystem=", "ProcSubset=": "ProcSubset=pid would hide", "PrivateNetwork=": "Network access is allowed",
		"PrivateUsers=": "PrivateUsers= would", "ProtectKernelModules=": "ProtectKernelModules= would hide", "DeviceAllow=": "Allow the TPM device", "IPAddressDeny=": "without a list of addresses",
	}
	for unit := range maxExposure {
		text, err := os.ReadFile("../../../dist/systemd/" + unit)
		must.OK(t, err)
		unitText := strings.Join(strings.Fields(strings.ReplaceAll(string(text), "\n#", "\n")), " ")
		out, err := systemdAnalyze(t, "security", "--offline=true", "--no-pager", filepath.Join("../../../dist/systemd", unit))
		must.OK(t, err)
		gaps := regexp.MustCompile(`(?m)^✗ (\S+)`).FindAllStringSubmatch(out, -1)
		if len(gaps) == 0 {
			t.Errorf("%s: nothing is open\n%s", unit, out)
		}
		for _, gap := range gaps {
			if reason := reasons[gap[1]]; reason == "" || !strings.Contains(unitText, reason) {
				t.Errorf("%s: %s is open and the unit does not say why", unit, gap[1])
			}
		}
	}
}
