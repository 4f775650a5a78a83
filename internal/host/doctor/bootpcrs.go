// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"errors"
	"io/fs"
	"slices"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/eventlog"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/tpm"
)

// bootPCRs selects the PCRs that the firmware and the boot loader extend. See TCG PC Client
// Platform Firmware Profile, section 3.3.4.
func bootPCRs(bank string) attest.Selection {
	return attest.Selection{Bank: bank, PCRs: []int{0, 1, 2, 3, 4, 5, 6, 7}}
}

// readBootPCRs reads the boot PCRs from the SHA-256 bank, or from the SHA-384 bank if SHA-256 is
// not active. If the PCRs cannot be read, failure holds the result to report.
func (env *checkEnv) readBootPCRs(ctx context.Context) (bank string, values [][]byte, failure []Result) {
	for _, bank := range []string{"sha256", "sha384"} {
		if !slices.Contains(env.queryTPM(ctx).condition.Banks, bank) {
			continue
		}
		err := env.withTPM(ctx, func(device *tpm.TPM) error {
			pcrValues, err := device.ReadPCRs(ctx, bootPCRs(bank).Algorithm(), bootPCRs(bank).PCRs)
			for _, pcr := range bootPCRs(bank).PCRs {
				values = append(values, pcrValues[pcr])
			}
			return err
		})
		if err != nil {
			failure = env.errorResult(err)
		}
		return bank, values, failure
	}
	return "", nil, notApplicable("neither the sha256 nor the sha384 PCR bank is active (see tpm-pcr-banks)")
}

func checkMeasurements(ctx context.Context, env *checkEnv) []Result {
	bank, values, failure := env.readBootPCRs(ctx)
	if failure != nil {
		return failure
	}
	if reason, hint := bootPCRs(bank).Unmeasured(values); reason != "" {
		return warningResult("", hint+". Until then, no role can check how this host booted", "%s", reason)
	}
	return okResult("", "the PCRs of bank %s contain measurements", bank)
}

func checkEventLog(ctx context.Context, env *checkEnv) []Result {
	path := env.agent.TPM().EventLog
	log, err := host.ReadEventLog(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return warningResult(path, "mount securityfs, or turn Secure Boot on if the log disappeared with it. Without a log, "+logPolicies+" refuse this host", "the kernel provides no event log")
	case err != nil:
		return env.errorResultFor(path, err)
	case log == nil:
		return warningResult("", "if the firmware has an event log, remove event_log from [tpm]. Without a log, "+logPolicies+" refuse this host", `the event log is turned off (event_log = "none")`)
	}
	bank, values, failure := env.readBootPCRs(ctx)
	if failure != nil {
		return failure
	}
	if reason, _ := bootPCRs(bank).Unmeasured(values); reason != "" {
		return notApplicable("the PCRs contain no measurements to compare the log with (see tpm-measurements)")
	}
	parsed, err := eventlog.Parse(log, bank)
	if err != nil {
		return problemResult(path, eventLogHint, "the file (%d bytes) is not an event log for bank %s: %v", len(log), bank, err)
	}
	if _, err := parsed.Verify(bootPCRs(bank), values); err != nil {
		return problemResult(path, eventLogHint, "the event log does not match the PCRs: %v", err)
	}
	return okResult(path, "the event log (%d bytes) matches PCRs 0 to 7 of bank %s", len(log), bank)
}

// logPolicies names the boot policies that need the event log.
const logPolicies = `boot = "signed" and roles that enforce secure_boot or boot_components`

const eventLogHint = "set event_log in [tpm] to the complete log of this boot, or reboot if the kernel was started by kexec. Until the log matches, " + logPolicies + " refuse this host"
