// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"errors"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/join"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/issuer"
)

// Exit codes. Documentation and scripts depend on them.
const (
	exitOther       = 1
	exitUsage       = 2 // invalid command line or configuration
	exitRefused     = 3 // OpenBao rejected the request
	exitUnreachable = 4 // OpenBao could not be reached
	exitTPM         = 5
	exitIssuing     = 6
	exitInstall     = 7
	// exitProbe means that a service failed its check. Any newly installed certificates were rolled
	// back.
	exitProbe   = 8
	exitWaiting = 9 // "join --no-wait" exited before an operator approved the host, or recorded its login key
)

// exitCodeByStep maps a failed renewal step to its exit code. The login steps are not listed,
// because serverExitCode handles them.
var exitCodeByStep = map[agent.Step]int{
	agent.StepTPM: exitTPM, agent.StepKey: exitIssuing, agent.StepSign: exitIssuing, agent.StepCheck: exitIssuing,
	agent.StepInstall: exitInstall, agent.StepReload: exitProbe, agent.StepProbe: exitProbe,
}

func exitCode(err error) int {
	var problemsErr *problemsError
	var stepErr *agent.StepError
	switch {
	case errors.Is(err, errUsage), errors.Is(err, config.ErrUnknownProgram), errors.As(err, new(*config.Error)), errors.As(err, new(*join.ManualConfigError)):
		return exitUsage
	case errors.Is(err, join.ErrInterrupted):
		return exitOther
	case errors.Is(err, join.ErrWaiting):
		return exitWaiting
	case errors.As(err, &problemsErr):
		return exitCodeByArea[problemsErr.first.Area]
	case errors.As(err, &stepErr) && stepErr.Step != agent.StepChallenge && stepErr.Step != agent.StepLogin:
		return cmp.Or(exitCodeByStep[stepErr.Step], exitOther)
	// A login step failed, or a request to OpenBao failed outside of any renewal step.
	case stepErr != nil, errors.As(err, new(*bao.Error)):
		return serverExitCode(err)
	}
	return exitOther
}

// serverExitCode distinguishes a rejection by OpenBao from a failure to reach it.
func serverExitCode(err error) int {
	var e *bao.Error
	if errors.As(err, &e) && (e.Kind == bao.KindRefused || e.Kind == bao.KindDenied || e.Kind == bao.KindRejected) {
		return exitRefused
	}
	return exitUnreachable
}

// hintFor returns advice on how to fix err, or "" if there is none.
func hintFor(err error) string {
	var configErr *config.Error
	var baoErr *bao.Error
	var verifyErr *issuer.VerificationError
	var noBankErr *host.NoBankError
	var manualErr *join.ManualConfigError
	switch {
	case errors.As(err, &configErr):
		return configErr.Hint
	case errors.As(err, new(*problemsError)):
		return "" // every problem was already printed with its own hint
	case errors.Is(err, errUsage) && errhint.Of(err) == "":
		return "run \"omen-agent help\" to list the commands"
	case errors.Is(err, join.ErrWaiting) && errors.As(err, new(*agent.UnrecordedKeyError)):
		return unrecordedKeyHint(err)
	case errors.Is(err, join.ErrContinuesInBackground):
		return "ask an operator to run \"omen approve <host>\" and enter the code shown here. The join then continues in the background. To follow it: journalctl -u omen-agent-join"
	case errors.Is(err, join.ErrWaiting):
		return "ask an operator to run \"omen approve <host>\" and enter the code shown here, then run the same command here again"
	case errors.Is(err, join.ErrDocumentOutdated):
		return "ask an operator to run \"omen init\", which writes a new join document, and then \"omen join-command\", which prints the new join command"
	case errors.As(err, &manualErr):
		return manualErr.Hint()
	// Check for a missing PCR bank before bao.Error, because the missing bank can also make OpenBao
	// reject the login.
	case errors.As(err, &noBankErr):
		return missingPCRBankHint(noBankErr.Bank)
	case errors.As(err, &baoErr):
		return serverHint(err, baoErr)
	case errors.As(err, &verifyErr):
		return "nothing was changed on this host; " + verificationHint(verifyErr.Rule, errors.As(err, new(agent.FleetRootsError)))
	case errhint.Of(err) != "":
		return errhint.Of(err)
	default:
		return tpmHint(err)
	}
}

// unrecordedKeyHint returns the hint for a join that has stopped waiting for its login key to be recorded.
func unrecordedKeyHint(err error) string {
	if errors.Is(err, join.ErrContinuesInBackground) {
		return errhint.Of(err) + ". The join then continues in the background. To follow it: journalctl -u omen-agent-join"
	}
	return errhint.Of(err) + ". Then run the same command here again"
}

// verificationHint returns the hint for an issued certificate that failed verification. joined is
// true if the operator manages the host's root CAs with the "omen" command.
func verificationHint(rule issuer.Rule, joined bool) string {
	const diagnoseHint = "run \"omen status\" on the operator's machine to find the cause"
	switch {
	case joined && (rule == issuer.RuleAnchor || rule == issuer.RuleChain):
		return "OpenBao signs with a CA that does not chain to a root that this host trusts: " + diagnoseHint
	case joined && rule == issuer.RuleIssuerExpired:
		return "check this host's clock. If it is right, a CA has expired: " + diagnoseHint
	}
	switch rule {
	case issuer.RuleAnchor, issuer.RuleChain:
		return "copy the root certificate of the PKI mount to the anchor file in agent.toml, over a trusted channel"
	case issuer.RuleIssuerExpired:
		return `check this host's clock. If it is right, a CA of the PKI mount has expired: see "The CA cannot issue certificates" in the manual (troubleshooting.md)`
	case issuer.RuleValidity:
		return "check that the clocks of this host and OpenBao agree, and compare the PKI role's ttl and not_before_duration with the ttl in agent.toml"
	case issuer.RuleUsage:
		return "correct the PKI role or the [[certificate]] table in agent.toml so that they match. If they do, a CA of the PKI mount may exclude this usage: " +
			`see "The CA cannot issue certificates" in the manual (troubleshooting.md)`
	default:
		return "correct the PKI role or the [[certificate]] table in agent.toml so that they match"
	}
}
