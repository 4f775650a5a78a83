// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"io/fs"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/shared/ekexpiry"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/internal/util/errhint"
)

// serverHint returns the hint for a failed request to OpenBao.
func serverHint(err error, e *bao.Error) string {
	if errors.Is(err, ekexpiry.ErrExpired) {
		return ekexpiry.Hint + ticketConsumedHint(err)
	}
	if e.Rule == attest.RuleEKCertificate && strings.Contains(err.Error(), "CN=swtpm-localca") {
		return swtpmHint + ticketConsumedHint(err)
	}
	if e.Rule == attest.RuleLoginKey && errhint.Of(err) != "" { // has the value of the host's key
		return errhint.Of(err) + ticketConsumedHint(err)
	}
	if h, ok := ruleHints[e.Rule]; ok {
		return withTPMID(h, err) + ticketConsumedHint(err)
	}
	if h := e.Hint(); h != "" {
		return h + ticketConsumedHint(err)
	}
	if e.Retryable() {
		return "nothing was changed on this host. Check that OpenBao is running and unsealed, then try again" + ticketConsumedHint(err)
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
		return ". The ticket is used up, so ask the operator for another one"
	}
	return ""
}

// swtpmHint is the hint for a refused EK certificate that a hypervisor's swtpm has issued.
const swtpmHint = "this is a virtual machine, and OpenBao must trust its hypervisor. On the hypervisor, put swtpm-localca-rootca-cert.pem and issuercert.pem " +
	"from /var/lib/swtpm-localca into one file. Then ask an operator to run: omen init --virtual-roots FILE"

// replacedTPMHint is the hint for an enrolled host that has a new TPM, for example after a
// motherboard replacement.
const replacedTPMHint = "If this is a known host with a new TPM or motherboard, run: omen replace-tpm <host> <TPM ID>"

// ruleHints maps each rejection rule to a hint for the host's operator. OpenBao logs the details of
// a rejection, but does not send them to the host.
var ruleHints = map[attest.Rule]string{
	attest.RuleHostUnknown: "ask an operator to add this host to fleet.toml with tpm = \"<TPM ID>\", and to run \"omen apply\". " + replacedTPMHint +
		`. Without fleet.toml, see "Enrol a host by its TPM ID" in the manual (plugin/auth-method.md). If the role ` +
		"accepts tickets, you can instead ask the operator for one and use --ticket-file",
	attest.RulePending: "ask an operator to run \"omen approve <host>\" and enter the code <code>. " + replacedTPMHint +
		`. Without fleet.toml, see "Approve a waiting host" in the manual (plugin/auth-method.md)`,
	attest.RuleUnattested: agent.RestrictionHint,
	attest.RuleLoginKey: `only root can log in as this host. ` +
		`If the host has lost its login key, see "Repair a lost login key" in the manual (hosts.md)`,
	attest.RuleHostDisabled: `this host is disabled or quarantined, or its TPM (<TPM ID>) is banned. An operator can see when and why with "omen host <host>". ` +
		`See "Revoke, repair or remove a host" in the manual (hosts.md)`,
	attest.RuleTicket: "ask the operator for a new ticket. This one has expired, is not for this TPM (<TPM ID>) and role, or was used by another TPM. If you do not know that" +
		" TPM, tell the operator",
	attest.RuleNameTaken: "the host name of this ticket is already in use; ask the operator for a ticket with another name",
	attest.RuleBootPolicy: "OpenBao does not accept the boot state of this machine. To see what changed, an operator can run \"omen host <host>\" or " +
		"\"bao read auth/tpm/verdict/<host>\". If the change was intended, accept it with: omen baseline promote <host>",
	attest.RulePCRDigest: "the PCR values do not match the TPM's quote. Check for a proxy or device between omen-agent and the TPM",
	attest.RuleEventLog: "the boot policy needs an event log that matches the TPM's measurements. Check that Secure Boot is on, and that event_log in [tpm] names the complete log of this boot." +
		" The boot policy does not see kexec, so reboot fully after a kexec." +
		" To see the reason, an operator can run \"omen host <host>\" or: bao read auth/tpm/verdict/<host>",
	attest.RuleEventLogNeeded: "OpenBao keeps requesting the event log. See OpenBao's log for the reason",
	attest.RuleClone: "the TPM's counters went backwards, as if two machines used the same TPM ID. A repaired motherboard can also cause that. " +
		`See "Revert a VM snapshot or clear a TPM" in the manual (hosts.md)`,
	attest.RuleKey: "the role requires keys that stay inside the TPM (require_resident). Set key = \"tpm\" for every certificate of this host." +
		" The services must support such keys: \"omen-agent status --output json\" lists those that do not under cannot_use_tpm_keys",
	attest.RuleRole:     "check role in agent.toml. The role does not exist, or the host's record in OpenBao does not list it in roles",
	attest.RuleAudience: "audiences in auth/tpm/config must list the address, namespace and mount that this host uses. The format is https://host:port||auth/tpm, or with a namespace https://host:port|team/|auth/tpm",
	attest.RuleEKCertificate: "OpenBao does not trust this TPM's endorsement key (EK), or the role does not accept its class. OpenBao's log says which." +
		" For a virtual machine, run \"omen init --virtual-roots FILE\" with the hypervisor's CAs, which also adds virtual to the role's ek_classes." +
		" If the log names a missing CA, add it to ek_intermediates in auth/tpm/config (\"omen-agent identity --output json\" shows the EK certificate)." +
		` If the log names an expiry, see "An EK certificate has expired" in the manual (plugin/ek-certificates.md).` +
		" If the TPM has no EK certificate, \"omen apply <host>\" downloads one from AMD or Intel. To admit the TPM without one," +
		" set tpm = \"uncertified:<TPM ID>\" in fleet.toml",
	attest.RuleEKWeak:    "OpenBao does not accept this type of endorsement key. Select another type with ek in [tpm]",
	attest.RuleEKAK:      "the attestation key and the endorsement key are not in the same TPM. Check for a proxy or device between omen-agent and the TPM",
	attest.RuleTPMTaken:  "another host record in OpenBao lists this TPM or its key. Ask an operator to correct one of the two records",
	attest.RuleSyntax:    agent.OlderPluginHint,
	attest.RuleSize:      "omen-agent and the OpenBao plugin use different versions of the protocol. Upgrade both to the same version",
	attest.RuleFreshness: "the challenge expired or was already used; try again. If this happens again, check the load of OpenBao and the speed of this TPM",
	attest.RuleChallenge: "OpenBao changed its leader or reloaded the plugin during the login; try again",
	attest.RuleState:     "the role or host record was changed during the login; try again",
	attest.RuleInternal:  "the auth method failed; see OpenBao's log for the reason",
}

func tpmHint(err error) string {
	switch {
	case errors.Is(err, host.ErrAbsent):
		return "check that the machine has a TPM 2.0 and that it is enabled in the firmware. If it is not at /dev/tpmrm0, set device in [tpm]"
	case errors.Is(err, host.ErrBusy):
		return "another program is using the TPM, or has left objects or sessions in it. Programs can share a TPM only through /dev/tpmrm0"
	case errors.Is(err, host.ErrDenied):
		return "run omen-agent as root, or as a user with access to the TPM device"
	case errors.Is(err, host.ErrNoAnswer):
		return "the TPM stopped responding during a command; try again. If this happens again, power-cycle the machine"
	case tpm.NeedsPowerCycle(err):
		return "the TPM was not started, or has failed. If it keeps refusing commands, power-cycle the machine"
	case errors.Is(err, host.ErrNoCertificate):
		return noEKCertificateHint
	case errors.Is(err, host.ErrEKMismatch):
		return "the EK certificate is for another TPM. Correct ek_certificate in [tpm], or ask the vendor for this TPM's certificate. To show its key," +
			" set ek_certificate = \"none\" and run \"omen-agent identity\""
	case errors.Is(err, tpm.ErrUnsealInterrupted):
		return "the TPM cannot unseal while any PCR is being extended, and IMA extends PCR 10 for every new program. " +
			"Nothing is lost. Try again when the boot or the update has finished"
	case errors.Is(err, host.ErrPCRChanged):
		return "a PCR that OpenBao requests changed during the login; try again. If this happens again, check whether pcrs in the role lists PCR 10, which IMA keeps extending"
	case errors.Is(err, host.ErrEventLog) && errors.Is(err, fs.ErrPermission):
		return "run omen-agent as root"
	case errors.Is(err, host.ErrEventLog):
		return "mount securityfs. If this firmware provides no event log, set event_log = \"none\" in [tpm]"
	default:
		return tpmKeyHint(err)
	}
}

// missingPCRBankHint returns the hint for a TPM that lacks a PCR bank which an auth role or the
// [seal] table requires.
func missingPCRBankHint(bank string) string {
	return attest.ActivateBankHint(bank) + ". Until then, this host needs a role that enforces no boot check, and a plugin that is at least as new as omen-agent." +
		" TPM-sealed keys also need policy = \"none\" in [seal]"
}

// tpmKeyHint returns the hint for an error in creating, loading or unsealing a TPM key.
func tpmKeyHint(err error) string {
	switch {
	case errors.Is(err, host.ErrAuth):
		return "the TPM's owner or endorsement hierarchy has a password. Put it in a file, and set owner_auth_file or endorsement_auth_file in [tpm]." +
			" The owner password is needed only for keys that were created before it was set, so you can also run \"omen-agent renew\" to create new keys"
	case errors.Is(err, host.ErrState):
		return "if the boot change was intended, run \"omen-agent renew\" to get new keys. Before the next planned change, run \"omen-agent prepare-update\""
	case errors.Is(err, host.ErrStorage):
		return "the TPM was cleared or replaced, and its old keys are lost. Run \"omen-agent renew\" to create new ones. If you " +
			"did not expect this, check for a proxy or device between omen-agent and the TPM"
	case errors.Is(err, host.ErrNoRecord):
		return "this host's state directory is missing or damaged. Run \"omen-agent renew\" to create new keys"
	default:
		return ""
	}
}

// noEKCertificateHint lists the options for a TPM without an EK certificate, and the risk of
// enrolling without one.
const noEKCertificateHint = "this TPM has no certificate for that type of endorsement key. Try another type with ek in [tpm]." +
	" If it has no certificate at all, \"omen apply <host>\" downloads one from AMD or Intel, or prints the fleet.toml line that admits the TPM. If you have the certificate in a file," +
	" set ek_certificate = \"PATH\". As a last resort, set ek_certificate = \"none\". Nothing then proves that the key is in a TPM," +
	" so OpenBao accepts it only if an operator lists its TPM ID with allow_uncertified_ek"
