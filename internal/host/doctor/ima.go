// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/programfiles"
	"funlab.casa/omen/internal/shared/report"
)

const (
	defaultIMALog = "/sys/kernel/security/ima/ascii_runtime_measurements"

	// omen-ima-policy.service loads omenIMAPolicy, and the boot continues if the kernel refuses it.
	omenIMAPolicy = "/etc/ima/omen-policy"
	// systemd loads systemdIMAPolicy, and stops the boot if the kernel refuses it.
	systemdIMAPolicy = "/etc/ima/ima-policy"

	imaPolicyHint         = `the host needs an IMA policy that measures only programs. See "Measure programs" in the manual (reference/runtime-policies.md)`
	unloadedIMAPolicyHint = "reboot, if you have not done so since you installed the file. " +
		"Under Secure Boot, the kernels of RHEL, Fedora and openSUSE refuse an unsigned policy: " +
		`see "Sign the IMA policy" in the manual (reference/runtime-policies.md). This shows whether the kernel has refused it:` + "\n" +
		"systemctl status --no-pager omen-ima-policy.service"
	riskyIMAPolicyHint = "a policy in " + omenIMAPolicy + ` is loaded a little later, but never stops the boot. See "Measure programs" in the manual (reference/runtime-policies.md)`
	imaGapHint         = `the policy must measure programs in tmpfs, and a change needs a reboot. See "Use your own IMA policy" in the manual (reference/runtime-policies.md)`
	imaHashHint        = "add ima_hash=sha256 to the kernel's command line, and reboot. " +
		`If the host has boot = "signed", first add that option to its boot_options in fleet.toml. ` +
		`With boot = "enforce", accept the new boot state afterwards`
)

func imaChecks() []Check {
	return []Check{{
		Name: "keylime-ima", Area: AreaService, needsRoot: true, run: withKeylimeAgent(checkIMA),
		Description: "On a host with a Keylime agent, the kernel's IMA policy measures programs with SHA-256, does not measure the files that change at each renewal, and cannot stop the boot.",
		Hint:        imaPolicyHint,
	}}
}

// checkIMA reports only warnings, because the host cannot know whether the verifier has a runtime
// policy for it, or what that policy excludes.
func checkIMA(_ context.Context, env *checkEnv, agent *install.AgentSurvey) []Result {
	return append(checkIMALog(env, agent), checkSystemdIMAPolicy(env)...)
}

// checkIMALog infers the IMA policy from the log, because many kernels do not reveal their policy.
func checkIMALog(env *checkEnv, agent *install.AgentSurvey) []Result {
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
		return warningResult("", "instead of ima_policy=tcb, "+imaPolicyHint,
			"IMA measures omen-agent's changing files, such as %q, so each renewal violates a runtime policy that does not exclude them", summary.changingFile)
	case !summary.hasPrograms:
		return explainMissingPrograms(env)
	case summary.otherHash != "":
		return warningResult("", imaHashHint, "IMA measures programs with %q, but a runtime policy from Omen lists SHA-256 digests", summary.otherHash)
	}
	if gap := findIMAGap(env); gap.Kind == report.GapTmpfs {
		return warningResult(gap.File, imaGapHint, "IMA does not measure all programs in tmpfs, where every user can create them (rule: %q)", cmp.Or(gap.Rule, "none matches"))
	}
	return okResult("", "IMA measures programs, and none of omen-agent's changing files")
}

// findIMAGap evaluates the policy only for attest_programs. With a named policy, the site has chosen what to measure.
func findIMAGap(env *checkEnv) report.IMAGap {
	if root := env.hostPath("/"); programfiles.HasHooks(root) {
		return programfiles.FindGap(root)
	}
	return report.IMAGap{}
}

// explainMissingPrograms distinguishes a missing policy from a policy that the kernel has not loaded.
func explainMissingPrograms(env *checkEnv) []Result {
	_, err := os.Stat(env.hostPath(omenIMAPolicy))
	if errors.Is(err, fs.ErrNotExist) {
		return warningResult("", "", "IMA measures no programs, so Keylime cannot check what this host runs")
	}
	if err != nil {
		return unreadableResult(omenIMAPolicy, err)
	}
	return warningResult(omenIMAPolicy, unloadedIMAPolicyHint, "the policy is installed, but has not been loaded: IMA measures no programs")
}

// checkSystemdIMAPolicy warns of an unsigned policy that systemd loads. Such a policy may load today,
// and be refused under Secure Boot or by the next kernel.
func checkSystemdIMAPolicy(env *checkEnv) []Result {
	signed, err := hasIMASignature(env.hostPath(systemdIMAPolicy))
	switch {
	case errors.Is(err, fs.ErrNotExist), signed:
		return nil
	case err != nil:
		return unreadableResult(systemdIMAPolicy, err)
	}
	return warningResult(systemdIMAPolicy, riskyIMAPolicyHint,
		"the policy is unsigned, so systemd will stop the boot if a kernel demands a signature, as many do under Secure Boot")
}

// hasIMASignature reports whether a file has a signature. It does not verify the signature.
func hasIMASignature(path string) (bool, error) {
	const (
		maxAttributeSize = 64 << 10
		typeSignature    = 3 // EVM_IMA_XATTR_DIGSIG; the attribute can also hold a plain digest
	)
	value := make([]byte, maxAttributeSize)
	size, err := unix.Getxattr(path, "security.ima", value)
	if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.ENOTSUP) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	return size > 0 && value[0] == typeSignature, nil
}
