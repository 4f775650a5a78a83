// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/internal/testutil/must"
)

// imaLog returns a log in the format of Debian's kernel, in which the paths follow boot_aggregate.
func imaLog(paths ...string) (log string) {
	for _, path := range append([]string{"boot_aggregate"}, paths...) {
		log += "10 " + strings.Repeat("a", 40) + " ima-sig sha256:" + strings.Repeat("b", 64) + " " + path + " \n"
	}
	return log
}

var imaCheckTests = map[string]func(*testing.T){
	"keylime-ima": func(t *testing.T) {
		const check = "keylime-ima"
		h := newKeylimeAgentHost(t, keylime.Agent)
		h.writeAgentConf("ima_ml_path = \"default\"\n")
		h.wantResult(check, Warning, "there is no IMA log")
		for _, tc := range []struct{ log, want string }{
			{"", "measures no programs"},
			{imaLog(), "measures no programs"},
			{imaLog("/usr/lib/modules/6.1.0/kernel/fs/fuse/fuse.ko.xz", ".ima"), "measures no programs"},
			{imaLog("/usr/bin/sh", "/var/lib/omen-agent/state/status.json"), `such as "/var/lib/omen-agent/state/status.json"`},
			{imaLog("/usr/bin/sh", "/run/omen-agent/\x1b[2J"), `such as "/run/omen-agent/\x1b[2J"`},
			{imaLog("/usr/bin/sh") + "10 abc\n", "not checked: line 3"},
			{imaLog("/usr/bin/sh", strings.Repeat("x", maxIMALineSize)), "not checked"},
		} {
			h.writeFile(defaultIMALog[1:], tc.log, 0o440)
			h.wantResult(check, Warning, tc.want)
		}
		h.writeAgentConf("ima_ml_path = \"/var/log/ima\"\n")
		h.writeFile("var/log/ima", imaLog("/usr/bin/omen-agent"), 0o440)
		h.wantOK(check)
	},
}

// In this test, a device stands in for the kernel's policy file. test/vm runs the hint on a real kernel.
func TestIMAHintInstallsOnlyAcceptedPolicy(t *testing.T) {
	_, command, _ := strings.Cut(imaPolicyHint, "\n")
	for device, accepts := range map[string]bool{"/dev/null": true, "/dev/full": false} {
		etc := t.TempDir()
		paths := strings.NewReplacer("/usr/share/omen-agent", "../../../dist", "/sys/kernel/security/ima/policy", device, "/etc", etc)
		output, err := exec.CommandContext(t.Context(), "sh", "-c", paths.Replace(command)).CombinedOutput()
		_, statErr := os.Stat(etc + "/ima/ima-policy")
		if (err == nil) != accepts || (statErr == nil) != accepts {
			t.Errorf("the kernel accepts the policy: %v, but the hint ended with %v, and stat with %v\n%s", accepts, err, statErr, output)
		}
	}
}

func TestKeylimeGuideHasCommandOfIMAHint(t *testing.T) {
	_, command, _ := strings.Cut(imaPolicyHint, "\n")
	guide := string(must.Get(os.ReadFile("../../../docs/keylime.md"))(t))
	if !strings.Contains(guide, "# "+command+"\n") {
		t.Errorf("the guide lacks the command %q", command)
	}
}

func FuzzSummarizeIMALog(f *testing.F) {
	f.Add(imaLog("/usr/bin/sh", "/var/lib/omen-agent/state/status.json"))
	f.Fuzz(func(t *testing.T, log string) {
		summary, _ := summarizeIMALog(strings.NewReader(log))
		if !strings.Contains(log, summary.changingFile) || summary.hasPrograms && !strings.Contains(log, "/") {
			t.Errorf("the summary %+v is not based on the log", summary)
		}
	})
}
