// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/bao"
)

// serverHint returns the hint for a failed request to OpenBao.
func serverHint(err error, e *bao.Error) string {
	if h, ok := ruleHints[e.Rule]; ok {
		return withTPMID(h, err) + ticketConsumedHint(err)
	}
	if h := e.Hint(); h != "" {
		return h + ticketConsumedHint(err)
	}
	if e.Retryable() {
		return "nothing was changed on this host; try again when OpenBao answers" + ticketConsumedHint(err)
	}
	return ticketConsumedHint(err)
}

// withTPMID replaces the placeholders <TPM ID> and <code> in hint with this host's TPM ID and
// approval code, if err contains them.
func withTPMID(hint string, err error) string {
	var stepErr *agent.StepError
	if errors.As(err, &stepErr) && stepErr.TPMID != "" {
		return strings.NewReplacer("<TPM ID>", string(stepErr.TPMID), "<code>", stepErr.TPMID.Code().String()).Replace(hint)
	}
	return hint
}

// ticketConsumedHint returns a sentence to append to the hint if the failed login consumed the
// enrolment ticket. Otherwise it returns "".
func ticketConsumedHint(err error) string {
	if errors.Is(err, agent.ErrTicketConsumed) {
		return ". The ticket is used up: ask the operator for another one"
	}
	return ""
}

// replacedTPMHint is the hint for an enrolled host that has a new TPM, for example after a
// mainboard replacement.
const replacedTPMHint = "If it is a known host with a new board: omen replace <host> <TPM ID>"

// ruleHints maps each rejection rule to a hint for the host's operator. OpenBao logs the details of
// a rejection, but does not send them to the host.
var ruleHints = map[attest.Rule]string{
	attest.RuleHostUnknown: "an operator has to add this host to fleet.toml, with tpm = \"<TPM ID>\", and run omen apply. " + replacedTPMHint +
		". Without omen, enrol this host: bao write auth/tpm/host/<name> tpm_ids=<TPM ID> roles=<role>; or, if the role " +
		"accepts tickets, ask the operator for one and use --ticket-file",
	attest.RulePending: "an operator has to approve this host: omen approve <host>, with the code <code>. " + replacedTPMHint +
		". Without omen: bao write auth/tpm/pending/<TPM ID>/approve name=<host> roles=<role>; then try again",
	attest.RuleHostDisabled: "if this host is disabled or quarantined, an operator can allow it again: omen enable <host>. " +
		"If it was removed, replaced or denied, its TPM is banned: omen release <TPM ID>, and enrol it again",
	attest.RuleTicket: "the ticket is not for this TPM (<TPM ID>) and role, has expired, or was used by another TPM; if that TPM is not" +
		" yours, tell the operator",
	attest.RuleNameTaken: "the host name of this ticket is already in use; ask the operator for a ticket with another name",
	attest.RuleBootPolicy: "OpenBao does not accept the boot state of this machine. An operator can see what changed: omen host <host>, or " +
		"bao read auth/tpm/verdict/<host>. If the change was intended: omen baseline promote <host>",
	attest.RulePCRDigest: "the PCR values do not match the quote; check what sits between this program and the TPM",
	attest.RuleEventLog: "the event log does not explain what the TPM measured: event_log in [tpm] must be the log of this boot, whole;" +
		" bao read auth/tpm/verdict/<host> shows where they differ",
	attest.RuleEventLogNeeded: "OpenBao requests the event log at every login; see its log for the reason",
	attest.RuleClone: "the TPM's counters went back, as if two machines used the same TPM ID. If a virtual machine was reverted to a " +
		"snapshot, the TPM was cleared or the board repaired: bao write -f auth/tpm/host/<name>/accept-reset. Otherwise find the other machine",
	attest.RuleKey: "the role wants keys that are proven to be in the TPM (require_resident): key = \"tpm\" for every certificate of this host, as far as what" +
		" reads them can use such keys; omen-agent status says which cannot",
	attest.RuleRole:     "the role in agent.toml does not exist, or is not listed in roles of the host record",
	attest.RuleAudience: "add the address, namespace and mount that this host dials to audiences in auth/tpm/config, as https://host:port||auth/tpm, or with a namespace https://host:port|team/|auth/tpm",
	attest.RuleEKCertificate: "OpenBao does not trust this TPM's endorsement key (EK), or the role does not accept its class; OpenBao's log says which." +
		" If a CA is missing, the log names it: add it to ek_intermediates in auth/tpm/config (omen-agent identity --output json shows the certificate)." +
		" A virtual machine needs the roots of its hypervisor: omen init --virtual-roots FILE, which also adds virtual to the role's ek_classes." +
		" If the TPM has no EK certificate, omen apply <host> downloads one from AMD or Intel; to admit it without one," +
		" put tpm = \"uncertified:<TPM ID>\" into fleet.toml",
	attest.RuleEKWeak:    "this TPM's endorsement key is not of a kind that is trusted; choose another with ek in [tpm]",
	attest.RuleEKAK:      "the attestation key is not in the TPM of the endorsement key; check what sits between this program and the TPM",
	attest.RuleTPMTaken:  "another host record lists this TPM or its key; an operator has to correct one of them",
	attest.RuleSyntax:    "agent and auth method speak different versions of the protocol; bring both to the same version",
	attest.RuleSize:      "agent and auth method speak different versions of the protocol; bring both to the same version",
	attest.RuleFreshness: "the challenge expired or was already used; try again. If this happens again, check the load of OpenBao and the speed of this TPM",
	attest.RuleChallenge: "OpenBao changed its leader or reloaded the plugin during the login; try again",
	attest.RuleState:     "the role or host record was changed during the login; try again",
	attest.RuleInternal:  "the auth method failed; see OpenBao's log for the reason",
}

func tpmHint(err error) string {
	switch {
	case errors.Is(err, host.ErrAbsent):
		return "check device in [tpm]: /dev/tpmrm0 needs a TPM 2.0 that the firmware has enabled"
	case errors.Is(err, host.ErrBusy):
		return "another program uses the TPM; use /dev/tpmrm0, or stop the other program. To remove leftovers in a TPM " +
			"without a resource manager: tpm2_flushcontext -t (objects) and -l (sessions)"
	case errors.Is(err, host.ErrDenied):
		return "run it as root, or as a user with access to the device"
	case errors.Is(err, host.ErrNoAnswer):
		return "the TPM stopped responding during a command; try again. If this happens again, power-cycle the machine"
	case errors.Is(err, host.ErrNoCertificate):
		return noEKCertificateHint
	case errors.Is(err, host.ErrEKMismatch):
		return "the certificate is for another TPM: correct ek_certificate in [tpm], or ask the vendor for the certificate of the key that" +
			" omen-agent identity shows with ek_certificate = \"none\""
	case errors.Is(err, host.ErrPCRChanged):
		return "a program keeps changing PCRs that the role requires: use other PCRs in the role"
	case errors.Is(err, host.ErrEventLog):
		return "mount securityfs, or, where this firmware gives no event log, say so: event_log = \"none\" in [tpm]"
	default:
		return tpmKeyHint(err)
	}
}

// missingPCRBankHint returns the hint for a TPM that lacks a PCR bank which an auth role or the
// [seal] table requires.
func missingPCRBankHint(bank string) string {
	return attest.ActivateBankHint(bank) + ". Until then this host needs a role that enforces no boot check, an auth method no older than this agent," +
		" and for sealed keys policy = \"none\" in [seal]"
}

// tpmKeyHint returns the hint for an error in creating, loading or unsealing a TPM key.
func tpmKeyHint(err error) string {
	switch {
	case errors.Is(err, host.ErrAuth):
		return "this hierarchy of the TPM has a password: name the file that holds it with owner_auth_file or endorsement_auth_file in [tpm]." +
			" The owner's is needed only for keys that were made before it was set: omen-agent renew makes new ones without it"
	case errors.Is(err, host.ErrState):
		return "if the change was intended, run omen-agent renew to get new keys for this state. Before the next planned change, run omen-agent announce"
	case errors.Is(err, host.ErrStorage):
		return "the TPM was cleared or replaced, and its old keys are lost: run omen-agent renew to create new ones. If you " +
			"did not expect that, check what is between this program and the TPM"
	case errors.Is(err, host.ErrNoRecord):
		return "the state folder of this host is missing or damaged: run omen-agent renew to create new keys"
	default:
		return ""
	}
}

// noEKCertificateHint lists the options for a TPM without an EK certificate, and the risk of
// enrolling without one.
const noEKCertificateHint = "this TPM has no certificate of that endorsement key; try another with ek in [tpm]." +
	" If it has none at all, omen apply <host> downloads one from AMD or Intel, or prints the line that admits it. If you have the certificate," +
	" name its file: ek_certificate = \"PATH\". Where there is none at all: ek_certificate = \"none\"; then nothing proves that the key is in a TPM" +
	" and not in a program, and OpenBao takes it only where an operator lists its TPM ID with allow_uncertified_ek"
