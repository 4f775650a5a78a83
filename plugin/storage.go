// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"encoding/hex"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/bootpolicy"
)

// Storage keys and prefixes. The records under tpm/, certificate/, serial/ and ak/ are unique
// indexes. They ensure that each identifier of an EK belongs to one host, and each AK Name to one
// TPM ID.
const (
	configKey       = "config"
	rolePrefix      = "role/"
	hostPrefix      = "host/"
	tpmPrefix       = "tpm/"         // TPM ID → hostRef
	certPrefix      = "certificate/" // SHA-256 of an EK certificate → hostRef
	serialPrefix    = "serial/"      // SHA-256 of an EK certificate's issuer key and serial → hostRef
	pinPrefix       = "pin/"         // TPM ID → pin
	akPrefix        = "ak/"          // hex AK Name → tpmRef
	tombstonePrefix = "tombstone/"   // TPM ID, certificate-HASH or serial-HASH → tombstone
	ticketPrefix    = "ticket/"      // SHA-256 of a ticket → ticket
	pendingPrefix   = "pending/"     // TPM ID → pendingTPM
	baselinePrefix  = "baseline/"
	verdictPrefix   = "verdict/"   // host/role → verdictRecord
	reportPrefix    = "report/"    // host name → hostReportRecord
	loginKeyPrefix  = "login-key/" // host name → loginKeyRecord
	lastSeenPrefix  = "seen/"      // shard → encoded last-seen entries
	approvalPrefix  = "approval/"
	codePrefix      = "code/" // code of an unused approval → hostRef

	quarantinesKey = "quarantines"

	fleetKey           = "fleet"
	joinDocumentPrefix = "join-document/" // SHA-256 → raw join document
)

// hostRef is an index entry that points to a host.
type hostRef struct {
	Host string `json:"host"`
}

// pinRecord is the stored record of a TPM's pinned AK, boot counters and accepted boot states, as
// proven by its logins. It is rewritten when the AK or the boot changes, not on every login.
type pinRecord struct {
	AK           []byte `json:"ak"` // the AK's public point, X followed by Y
	ResetCount   uint32 `json:"reset_count"`
	RestartCount uint32 `json:"restart_count"`
	Firmware     uint64 `json:"firmware"` // vendor-specific TPM firmware version
	// Accepted caches the last accepted boot state for each role.
	Accepted map[string]acceptedVerdict `json:"accepted,omitempty"`
}

// acceptedVerdict is a cached verdict that lets later logins with the same PCR digest skip the boot
// checks.
type acceptedVerdict struct {
	Policy string    `json:"policy"`     // hash of the boot policy; see loadBootPolicy
	Digest string    `json:"pcr_digest"` // the quote's PCR digest, in hex
	Boot   string    `json:"boot"`
	Until  time.Time `json:"until,omitzero"`
	// WouldRefuse lists the checks in monitor mode that failed.
	WouldRefuse []string `json:"would_refuse,omitempty"`

	Rules int `json:"rules,omitempty"` // see bootRulesVersion
	// Exemptions lists the enforced checks that failed, and from which the host was already exempt.
	Exemptions []bootpolicy.Check `json:"exemptions,omitempty"`
	// Undecided lists the enforced checks that failed without a refusal because a baseline records no
	// signers. They are reported like Exemptions, but have no effect on a later login.
	Undecided []bootpolicy.Check `json:"undecided,omitempty"`
	// HasSigners is true if Secure Boot is in effect, and the event log names its signers.
	HasSigners bool `json:"has_signers,omitempty"`
	// UnusableLog is the quoted hash of a missing or invalid event log. A login with another log gets a
	// new verdict.
	UnusableLog []byte `json:"unusable_log,omitempty"`
}

func (p *pinRecord) parseAK() (*attest.AK, error) {
	if len(p.AK) != 64 {
		return nil, attest.Refuse(attest.RuleInternal, "stored attestation key has %d bytes", len(p.AK))
	}
	ak, err := attest.AKFromPoint([32]byte(p.AK[:32]), [32]byte(p.AK[32:]))
	if err != nil {
		return nil, attest.Refuse(attest.RuleInternal, "stored attestation key: %v", err)
	}
	return ak, nil
}

// tpmRef is an index entry that points from an AK to the TPM that holds it.
type tpmRef struct {
	TPMID attest.TPMID `json:"tpm_id"`
}

func akKey(ak *attest.AK) string { return akPrefix + hex.EncodeToString(ak.Name()) }

// deletePin deletes the pin record of a TPM and the index entry of the pinned AK.
func deletePin(ctx context.Context, s logical.Storage, id attest.TPMID) error {
	p, err := load[pinRecord](ctx, s, pinPrefix+string(id))
	if err != nil || p == nil {
		return err
	}
	ak, err := p.parseAK()
	if err != nil {
		return err
	}
	if err := s.Delete(ctx, akKey(ak)); err != nil {
		return err
	}
	return s.Delete(ctx, pinPrefix+string(id))
}

// setPin pins an AK to a TPM, replacing any previous pin.
func setPin(ctx context.Context, s logical.Storage, id attest.TPMID, ak *attest.AK, p *pinRecord) error {
	if err := deletePin(ctx, s, id); err != nil {
		return err
	}
	if err := save(ctx, s, pinPrefix+string(id), p); err != nil {
		return err
	}
	return save(ctx, s, akKey(ak), tpmRef{TPMID: id})
}
