// SPDX-License-Identifier: Apache-2.0

package programfiles

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/util/safefs"
)

// PolicyUnit loads the IMA policy at boot, if its file exists.
const PolicyUnit = "omen-ima-policy.service"

const (
	policyFile        = "/etc/ima/omen-policy"
	systemdPolicyFile = "/etc/ima/ima-policy"
	dracutPolicyFile  = "/etc/sysconfig/ima-policy"
	policyTemplate    = "ima-policy"
	imaLog            = "/sys/kernel/security/ima/ascii_runtime_measurements"
)

// installIMAPolicy installs Omen's policy unless the site has a policy of its own. The kernel would replace
// a policy from its command line with Omen's, and most kernels accept no second policy from a file.
func installIMAPolicy(root string) error {
	isInstalled, err := exists(root, policyFile)
	if err != nil || isInstalled {
		return err
	}
	hasOther, err := configuresOtherPolicy(root)
	if err != nil || hasOther {
		return err
	}
	isMeasuring, err := measuresPrograms(root) // the site may load its policy in any way
	if safefs.IgnoreNotExist(err) != nil || isMeasuring {
		return err
	}
	return copyTemplate(root, policyTemplate, policyFile)
}

// configuresOtherPolicy reports whether systemd, dracut or the kernel's command line selects an IMA policy.
func configuresOtherPolicy(root string) (bool, error) {
	for _, path := range []string{systemdPolicyFile, dracutPolicyFile} {
		if isPresent, err := exists(root, path); err != nil || isPresent {
			return isPresent, err
		}
	}
	commandLine, err := safefs.ReadFile(filepath.Join(root, "/proc/cmdline"), maxFileSize)
	selectsPolicy := func(option string) bool {
		return strings.HasPrefix(option, "ima_policy=") || option == "ima_tcb" || option == "ima_appraise_tcb"
	}
	return slices.ContainsFunc(strings.Fields(string(commandLine)), selectsPolicy), safefs.IgnoreNotExist(err)
}

// measuresPrograms reports whether the IMA log lists a program. It reads little, because a log either lists
// one near its start, or is short.
func measuresPrograms(root string) (bool, error) {
	log, err := os.Open(filepath.Join(root, imaLog))
	if err != nil {
		return false, err
	}
	defer log.Close()
	lines := bufio.NewScanner(log)
	lines.Buffer(nil, maxFileSize)
	for lines.Scan() {
		const pathField = 4
		fields := strings.Fields(lines.Text())
		if len(fields) > pathField && strings.Contains(fields[pathField], "bin/") {
			return true, nil
		}
	}
	return false, lines.Err()
}

// Inspect returns the state of a host that has attest_programs. The error explains [report.ProgramsFailed].
// policyUnitState returns the ActiveState of [PolicyUnit], and is called only if that matters.
func Inspect(root string, policyUnitState func() (string, error)) (report.ProgramsState, error) {
	hasApt, err := hasApt(root)
	switch {
	case err != nil:
		return report.ProgramsFailed, err
	case !hasApt:
		return report.ProgramsNoApt, nil
	case !HasHooks(root):
		return report.ProgramsFailed, fmt.Errorf("%s or %s is missing, or has been changed", AptHookFile, DpkgHookFile)
	}
	isMeasuring, err := measuresPrograms(root)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return report.ProgramsNoIMA, nil
	case err != nil:
		return report.ProgramsFailed, err
	case isMeasuring && hasOmenPolicy(root):
		return report.ProgramsMeasured, nil
	case isMeasuring:
		return report.ProgramsSitePolicy, nil
	}
	return explainEmptyLog(root, policyUnitState)
}

// hasOmenPolicy reports whether the policy that is loaded at boot is known to be the package's.
func hasOmenPolicy(root string) bool {
	installed, installedErr := safefs.ReadFile(filepath.Join(root, policyFile), maxFileSize)
	template, templateErr := safefs.ReadFile(filepath.Join(root, templateDir, policyTemplate), maxFileSize)
	return installedErr == nil && templateErr == nil && bytes.Equal(installed, template)
}

// explainEmptyLog returns the state of a host whose IMA log lists no program.
func explainEmptyLog(root string, policyUnitState func() (string, error)) (report.ProgramsState, error) {
	isInstalled, err := exists(root, policyFile)
	if err != nil {
		return report.ProgramsFailed, err
	}
	if !isInstalled {
		return explainMissingPolicy(root)
	}
	state, err := policyUnitState()
	switch {
	case err != nil:
		return report.ProgramsFailed, err
	case state == "failed":
		return report.ProgramsRefused, nil
	case state == "active":
		return report.ProgramsSitePolicyIdle, nil
	}
	return report.ProgramsReboot, nil
}

func explainMissingPolicy(root string) (report.ProgramsState, error) {
	hasOther, err := configuresOtherPolicy(root)
	switch {
	case err != nil:
		return report.ProgramsFailed, err
	case hasOther:
		return report.ProgramsSitePolicyIdle, nil
	}
	return report.ProgramsFailed, errors.New(policyFile + " is missing")
}
