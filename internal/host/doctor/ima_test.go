// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/host/programfiles"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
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
			{strings.ReplaceAll(imaLog("/usr/bin/sh"), "sha256:", "sha1:"), `with "sha1"`},
			{strings.ReplaceAll(imaLog("/usr/bin/sh"), "ima-sig sha256:", "ima "), `with "sha1"`},
			{imaLog("/usr/bin/sh") + "10 abc\n", "not checked: line 3"},
			{imaLog("/usr/bin/sh", strings.Repeat("x", maxIMALineSize)), "not checked"},
		} {
			h.writeFile(defaultIMALog[1:], tc.log, 0o440)
			h.wantResult(check, Warning, tc.want)
		}
		h.writeAgentConf("ima_ml_path = \"/var/log/ima\"\n")
		h.writeFile("var/log/ima", imaLog("/usr/bin/omen-agent")+"10 0000 ima-ng sha1:0000 /usr/bin/open-for-writing\n", 0o440)
		h.wantOK(check)

		h.writeFile(systemdIMAPolicy[1:], "measure func=BPRM_CHECK\n", 0o644)
		h.wantResult(check, Warning, "systemd will stop the boot")
		must.OK(t, os.Rename(h.root+systemdIMAPolicy, h.root+omenIMAPolicy))
		h.wantOK(check)

		h.writeFile(omenIMAPolicy[1:], "dont_measure fsname=tmpfs\nmeasure func=BPRM_CHECK\n", 0o644)
		h.wantOK(check)
		h.writeFile(programfiles.AptHookFile[1:], programfiles.AptHook, 0o644)
		h.writeFile(programfiles.DpkgHookFile[1:], programfiles.DpkgHook, 0o644)
		h.wantResult(check, Warning, `"dont_measure fsname=tmpfs"`)

		h.writeFile("var/log/ima", imaLog(), 0o440)
		h.wantResult(check, Warning, "installed, but has not been loaded")
	},
}

func TestGuideInstallsIMAPolicyThatUnitLoads(t *testing.T) {
	guide := string(must.Get(os.ReadFile("../../../docs/reference/runtime-policies.md"))(t))
	if !strings.Contains(guide, "/ima/ima-policy "+omenIMAPolicy+"\n") {
		t.Errorf("the guide does not install %s", omenIMAPolicy)
	}
	unit := string(must.Get(os.ReadFile("../../../dist/systemd/omen-ima-policy.service"))(t))
	if !strings.Contains(unit, "echo "+omenIMAPolicy+" >") {
		t.Errorf("the unit does not load %s", omenIMAPolicy)
	}
}

func TestHasIMASignature(t *testing.T) {
	testenv.Require(t, testenv.Root())
	path := filepath.Join(t.TempDir(), "policy")
	must.OK(t, os.WriteFile(path, nil, 0o644))
	digest := append([]byte{4, 4}, make([]byte, 32)...)
	signature := []byte{3, 2, 4, 1, 2, 3, 4, 0, 1, 0}
	for value, want := range map[string]bool{string(digest): false, string(signature): true} {
		must.OK(t, unix.Setxattr(path, "security.ima", []byte(value), 0))
		if got := must.Get(hasIMASignature(path))(t); got != want {
			t.Errorf("with the attribute %x, got %v", value, got)
		}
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
