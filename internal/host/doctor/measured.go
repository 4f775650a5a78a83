// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"slices"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/eventlog"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/tpm"
)

// boot are the PCRs that firmware and boot loader measure into (TCG PC Client
// Platform Firmware Profile, section 3.3.4).
func boot(bank string) attest.Selection {
	return attest.Selection{Bank: bank, PCRs: []int{0, 1, 2, 3, 4, 5, 6, 7}}
}

// measured reads the boot's PCRs in the first active bank that roles accept, or returns why it cannot.
func (p *exam) measured(ctx context.Context) (bank string, values [][]byte, cannot []Result) {
	for _, bank := range []string{"sha256", "sha384"} {
		if !slices.Contains(p.asked(ctx).condition.Banks, bank) {
			continue
		}
		if err := p.withTPM(ctx, func(opened *tpm.TPM) error {
			read, err := opened.ReadPCRs(ctx, boot(bank).Algorithm(), boot(bank).PCRs)
			for _, pcr := range boot(bank).PCRs {
				values = append(values, read[pcr])
			}
			return err
		}); err != nil {
			cannot = p.fault(err)
		}
		return bank, values, cannot
	}
	return "", nil, notApplicable("neither sha256 nor sha384 is active: see tpm-pcr-banks")
}

func checkMeasurements(ctx context.Context, p *exam) []Result {
	bank, values, cannot := p.measured(ctx)
	if cannot != nil {
		return cannot
	}
	if why, remedy := boot(bank).Unmeasured(values); why != "" {
		return warning("", remedy+": without it no role can check how this host booted", "%s", why)
	}
	return ok("", "PCRs of bank %s have values", bank)
}

func checkEventLog(ctx context.Context, p *exam) []Result {
	path := p.agent.TPM().EventLog
	log, err := host.ReadEventLog(path)
	switch {
	case err != nil:
		return p.failed(path, err)
	case log == nil:
		return warning("", "if the firmware has an event log, remove event_log from [tpm]; without a log, a role with secure_boot or boot_components refuses this host", "event_log = \"none\"")
	}
	bank, values, cannot := p.measured(ctx)
	if cannot != nil {
		return cannot
	}
	if why, _ := boot(bank).Unmeasured(values); why != "" {
		return notApplicable("there is nothing to compare it with: see tpm-measurements")
	}
	parsed, err := eventlog.Parse(log, bank)
	if err != nil {
		return problem(path, mendLog, "%d bytes are not an event log of bank %s: %v", len(log), bank, err)
	}
	if _, err := parsed.Against(boot(bank), values); err != nil {
		return problem(path, mendLog, "it does not match the PCRs: %v", err)
	}
	return ok(path, "%d bytes match PCRs 0 to 7 of bank %s", len(log), bank)
}

const mendLog = "set event_log in [tpm] to the complete log of this boot, or reboot if the kernel was started by kexec; until the log matches, a role with secure_boot or boot_components refuses this host"
