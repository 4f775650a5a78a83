// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"errors"
	"io/fs"
	"os"

	"funlab.casa/omen/install"
)

const (
	defaultIMALog = "/sys/kernel/security/ima/ascii_runtime_measurements"

	// imaPolicyHint loads the policy before it installs it, because systemd stops the boot if the
	// kernel refuses /etc/ima/ima-policy. The command passes the rules instead of the path. A kernel that
	// demands a signature could accept a signed original, and then refuse the unsigned copy.
	imaPolicyHint = "install an IMA policy that measures only programs, and then reboot. " +
		"If this command fails, do not copy the file yourself, because a policy that the kernel refuses stops the boot. " +
		"For the same reason, delete /etc/ima/ima-policy before you turn on Secure Boot. " +
		"If the kernel demands a signed policy, follow your distribution's steps for signing it. " +
		"If another policy is loaded, move it away and reboot first:\n" +
		"cat /usr/share/omen-agent/ima/ima-policy >/sys/kernel/security/ima/policy && " +
		"install -D -m 0644 /usr/share/omen-agent/ima/ima-policy /etc/ima/ima-policy"
)

func imaChecks() []Check {
	return []Check{{
		Name: "keylime-ima", Area: AreaService, needsRoot: true, run: withKeylimeAgent(checkIMA),
		Description: "On a host with a Keylime agent, the kernel's IMA policy measures programs, and does not measure the files that change at each renewal.",
		Hint:        imaPolicyHint,
	}}
}

// checkIMA infers the IMA policy from the log, because many kernels do not reveal their policy. Its
// findings are warnings, because the host cannot know whether the verifier has a runtime policy for
// it, or what that policy excludes.
func checkIMA(env *checkEnv, agent *install.AgentSurvey) []Result {
	path := agent.Settings.Get("ima_ml_path", "")
	if path == "" || path == "default" {
		path = defaultIMALog
	}
	file, err := os.Open(env.hostPath(path))
	if errors.Is(err, fs.ErrNotExist) {
		return warningResult(path, "boot a kernel that has IMA (CONFIG_IMA), and mount securityfs", "there is no IMA log, so Keylime cannot check this host's programs")
	}
	if err != nil {
		return unreadableResult(path, err)
	}
	defer file.Close()
	summary, err := summarizeIMALog(file)
	switch {
	case err != nil:
		return unreadableResult(path, err)
	case summary.changingFile != "":
		return warningResult("", "remove ima_policy=tcb from the kernel's command line, "+imaPolicyHint,
			"IMA measures omen-agent's changing files, such as %q, so each renewal violates a runtime policy that does not exclude them", summary.changingFile)
	case !summary.hasPrograms:
		return warningResult("", "", "IMA measures no programs, so Keylime cannot check what this host runs")
	}
	return okResult("", "IMA measures programs, and none of omen-agent's changing files")
}
