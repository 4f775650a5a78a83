// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/signedboot"
)

// host is the stored record of one machine.
type host struct {
	// TPMIDs lists all IDs of the machine's TPM. The host logs in with the first, the primary ID.
	// The others are reserved, so that the machine cannot enrol again as a different host. The list
	// is empty if the host is listed by its EK certificate and has not logged in yet.
	TPMIDs []attest.TPMID `json:"tpm_ids"`
	// These two fields identify the EK if its TPM ID is not known. At most one of them is set.
	EKCertificateSHA256 string `json:"ek_certificate_sha256,omitempty"`
	EKIssuerSerial      string `json:"ek_issuer_serial,omitempty"`

	Roles []string `json:"roles"`
	// PCRDigests lists accepted values of the quote's pcrDigest, in hex, in addition to those of
	// the role's baselines.
	PCRDigests         []string        `json:"pcr_digests"`
	AllowUncertifiedEK bool            `json:"allow_uncertified_ek,omitempty"`
	State              hostState       `json:"state"`
	WayIn              enrolmentMethod `json:"way_in"`
	Enrolled           time.Time       `json:"enrolled"`

	StateChange stateChange        `json:"state_change,omitzero"`
	SignedBoot  *signedboot.Policy `json:"signed_boot,omitempty"`

	RequireAttestation *attestationRequirement `json:"require_attestation,omitempty"`
	// AttestsPrograms repeats Programs of the Keylime settings, so that other hosts' logins need not read those.
	AttestsPrograms bool `json:"attests_programs,omitempty"`
}

// hostState determines whether a host may log in.
type hostState string

const (
	hostActive      hostState = "active"
	hostDisabled    hostState = "disabled"    // temporarily blocked from logging in
	hostQuarantined hostState = "quarantined" // distrusted until an operator has investigated
)

// Size limits of a host record.
const (
	maxTPMIDs     = 8
	maxHostRoles  = 64
	maxPCRDigests = 256
)

// userError is an error caused by an operator's input. Its text is returned to the operator.
type userError string

func (e userError) Error() string { return string(e) }

func userErrorf(format string, args ...any) userError { return userError(fmt.Sprintf(format, args...)) }

func validateHostName(name string) error {
	if attest.CheckHostName(name) != nil {
		return userError("invalid host name: use 1 to 63 characters of a-z, 0-9 and -, without dots. The names root and default are reserved")
	}
	return nil
}

// indexKeys returns the keys that the record occupies in the unique indexes.
func (h *host) indexKeys() []string {
	var keys []string
	for _, id := range h.TPMIDs {
		keys = append(keys, tpmPrefix+string(id))
	}
	if h.EKCertificateSHA256 != "" {
		keys = append(keys, certPrefix+h.EKCertificateSHA256)
	}
	if h.EKIssuerSerial != "" {
		keys = append(keys, serialPrefix+h.EKIssuerSerial)
	}
	return keys
}

// newHost returns an active host record. The caller must add the TPM and the roles.
func newHost(method enrolmentMethod, now time.Time) *host {
	return &host{
		TPMIDs: []attest.TPMID{}, Roles: []string{}, PCRDigests: []string{},
		State: hostActive, WayIn: method, Enrolled: now.UTC().Truncate(time.Second),
	}
}

// hostTx is a transaction that changes host records. lastSeenToDrop lists the TPMs whose last-seen
// entries must be dropped once the transaction has committed.
type hostTx struct {
	logical.Storage
	lastSeenToDrop []attest.TPMID
}

// editHosts runs fn in a transaction, see [backend.transact]. After a successful commit, it drops
// the last-seen entries that fn has listed.
func (b *backend) editHosts(ctx context.Context, s logical.Storage, fn func(*hostTx) error) error {
	var tx *hostTx
	err := b.transact(ctx, s, func(s logical.Storage) error {
		tx = &hostTx{Storage: s}
		return fn(tx)
	})
	if err != nil {
		return err
	}
	for _, id := range tx.lastSeenToDrop {
		b.lastSeen.remove(id)
	}
	return nil
}

// primaryTPMID returns the TPM ID that the host logs in with, or "" if h is nil or has no TPM ID
// yet.
func (h *host) primaryTPMID() attest.TPMID {
	if h == nil || len(h.TPMIDs) == 0 {
		return ""
	}
	return h.TPMIDs[0]
}

// primaryTPMChanged reports whether the host's primary TPM ID differs between prev and h. It
// returns false if prev had no TPM ID.
func primaryTPMChanged(prev, h *host) bool {
	return prev.primaryTPMID() != "" && prev.primaryTPMID() != h.primaryTPMID()
}

// isSameMachine reports whether prev and h describe the same machine, so that the stored verdicts
// still apply.
func isSameMachine(prev, h *host) bool {
	switch {
	case prev == nil:
		// Treat a new host as a different machine, because a TPM whose enrolment was rejected may
		// have left a verdict under this name.
		return false
	case prev.primaryTPMID() != "":
		return prev.primaryTPMID() == h.primaryTPMID()
	default:
		return prev.EKCertificateSHA256 == h.EKCertificateSHA256 && prev.EKIssuerSerial == h.EKIssuerSerial
	}
}

// putHost writes the host record h and its index entries, replacing prev, which may be nil.
// Identifiers that h no longer lists get tombstones with the given reason. If the machine has
// changed, its verdicts and its default login key are deleted.
func (b *backend) putHost(ctx context.Context, tx *hostTx, name string, prev, h *host, reason string) error {
	if err := checkIndexKeysFree(ctx, tx, name, h); err != nil {
		return err
	}
	return b.putHostUnchecked(ctx, tx, name, prev, h, reason)
}

// putHostUnchecked is like putHost, but the caller guarantees that the record's index keys are
// available.
func (b *backend) putHostUnchecked(ctx context.Context, tx *hostTx, name string, prev, h *host, reason string) error {
	if prev == nil {
		if err := removeApproval(ctx, tx, name); err != nil {
			return err
		}
	} else if err := b.releaseIndexKeys(ctx, tx, name, prev, h, reason); err != nil {
		return err
	}
	if !isSameMachine(prev, h) {
		if err := removeVerdicts(ctx, tx, name); err != nil {
			return err
		}
	}
	if err := cleanUpTPMRecords(ctx, tx, prev, h); err != nil {
		return err
	}
	for _, key := range h.indexKeys() {
		if err := save(ctx, tx, key, hostRef{Host: name}); err != nil {
			return err
		}
	}
	if prev == nil {
		return saveNewHost(ctx, tx, name, *h)
	}
	if err := save(ctx, tx, hostPrefix+name, h); err != nil {
		return err
	}
	// Some storage has no transactions, so the previous TPM must lose the host before the key ends.
	return endKeyOfReplacedTPM(ctx, tx, name, prev, h)
}

// cleanUpTPMRecords removes the host's new TPM IDs from the pending queue, and deletes the pin
// records of its reserved IDs. A reserved ID may have been the primary ID before. If the AK stayed
// pinned to it, the new primary ID could not log in.
func cleanUpTPMRecords(ctx context.Context, s logical.Storage, prev, h *host) error {
	for i, id := range h.TPMIDs {
		if prev == nil || !slices.Contains(prev.TPMIDs, id) {
			if err := removeFromPendingQueue(ctx, s, id); err != nil {
				return err
			}
		}
		if i == 0 {
			continue
		}
		if err := deletePin(ctx, s, id); err != nil {
			return err
		}
	}
	return nil
}

// releaseIndexKeys deletes the index entries for the identifiers that were removed from a host
// record, and creates a tombstone for each. It also drops the package list and the Keylime binding
// of a removed TPM. h is the new record, or nil if the host is being deleted.
func (b *backend) releaseIndexKeys(ctx context.Context, tx *hostTx, name string, prev, h *host, reason string) error {
	if h == nil || !isSameMachine(prev, h) {
		if err := deletePackageListAndAnswer(ctx, tx, name); err != nil {
			return err
		}
	}
	if err := unbindKeylime(ctx, tx, name, h); err != nil {
		return err
	}
	var keptKeys []string
	if h != nil {
		keptKeys = h.indexKeys()
	}
	for _, key := range prev.indexKeys() {
		if slices.Contains(keptKeys, key) {
			continue
		}
		if err := tx.Delete(ctx, key); err != nil {
			return err
		}
		if err := b.createTombstone(ctx, tx, key, name, reason); err != nil {
			return err
		}
	}
	return nil
}

// removeHost deletes a host record and everything that belongs to it: index entries, pins,
// verdicts, the report, the Keylime record and the login key. It leaves a tombstone for each of the
// host's identifiers.
func (b *backend) removeHost(ctx context.Context, tx *hostTx, name string) error {
	h, err := load[host](ctx, tx, hostPrefix+name)
	if err != nil {
		return err
	}
	if h == nil { // a requirement and a login key can precede their host
		if err := tx.Delete(ctx, keylimeUnenrolledPrefix+name); err != nil {
			return err
		}
		return tx.Delete(ctx, loginKeyPrefix+name)
	}
	if err := b.releaseIndexKeys(ctx, tx, name, h, nil, "deleted"); err != nil {
		return err
	}
	if err := removeVerdicts(ctx, tx, name); err != nil {
		return err
	}
	if err := tx.Delete(ctx, reportPrefix+name); err != nil {
		return err
	}
	if err := tx.Delete(ctx, hostPrefix+name); err != nil {
		return err
	}
	return tx.Delete(ctx, loginKeyPrefix+name)
}

func removeVerdicts(ctx context.Context, s logical.Storage, name string) error {
	roles, err := s.ListPage(ctx, verdictPrefix+name+"/", "", -1)
	if err != nil {
		return err
	}
	for _, role := range roles {
		if err := s.Delete(ctx, verdictPrefix+name+"/"+role); err != nil {
			return err
		}
	}
	return nil
}

// applyFields copies the fields that are set in d into h, and validates the result.
func (h *host) applyFields(d *framework.FieldData) error {
	if v, ok := d.GetOk("tpm_ids"); ok {
		h.TPMIDs = normalizeTPMIDs(v.([]string))
	}
	if v, ok := d.GetOk("ek_certificate_sha256"); ok {
		h.EKCertificateSHA256 = normalizeDigest(v.(string))
	}
	if v, ok := d.GetOk("ek_issuer_serial"); ok {
		h.EKIssuerSerial = normalizeDigest(v.(string))
	}
	if v, ok := d.GetOk("roles"); ok {
		h.Roles = lowerCaseNames(v.([]string))
	}
	if v, ok := d.GetOk("pcr_digests"); ok {
		h.PCRDigests = []string{}
		for _, text := range v.([]string) {
			h.PCRDigests = append(h.PCRDigests, normalizeDigest(text))
		}
	}
	if v, ok := d.GetOk("allow_uncertified_ek"); ok {
		h.AllowUncertifiedEK = v.(bool)
	}
	return h.validate()
}

// normalizeDigest converts a hex SHA-256 digest to lower case without colons. OpenSSL separates the
// bytes with colons, and Windows prints upper case.
func normalizeDigest(text string) string {
	return strings.ToLower(strings.ReplaceAll(strings.TrimSpace(text), ":", ""))
}

// normalizeTPMID converts text to a TPM ID. It also accepts the bare hash, which is how other
// programs write the same ID. It does not remove colons, because a value with colons is most likely
// a certificate fingerprint.
func normalizeTPMID(text string) attest.TPMID {
	text = strings.ToLower(strings.TrimSpace(text))
	if isSHA256(text) {
		text = "sha256-" + text
	}
	return attest.TPMID(text)
}

func normalizeTPMIDs(texts []string) []attest.TPMID {
	ids := []attest.TPMID{}
	for _, text := range texts {
		ids = append(ids, normalizeTPMID(text))
	}
	return ids
}

// lowerCaseNames converts role or baseline names to lower case, as their API paths do.
func lowerCaseNames(names []string) []string {
	lower := []string{}
	for _, name := range names {
		lower = append(lower, strings.ToLower(name))
	}
	return lower
}

func (h *host) validate() error {
	if err := h.validateEKIdentifiers(); err != nil {
		return err
	}
	if h.SignedBoot != nil && len(h.TPMIDs) == 0 { // the challenge finds the policy by the TPM ID
		return userError("a host with a signed boot policy needs tpm_ids")
	}
	if len(h.Roles) > maxHostRoles || len(h.PCRDigests) > maxPCRDigests {
		return userErrorf("too many entries: at most %d roles and %d pcr_digests", maxHostRoles, maxPCRDigests)
	}
	for i, digest := range h.PCRDigests {
		if !isSHA256(digest) {
			return userErrorf("pcr_digests: entry %d is not 64 hex digits", i+1)
		}
	}
	return nil
}

// validateEKIdentifiers checks that the record identifies an EK, that all identifiers are well
// formed, and that the certificate is identified in at most one way.
func (h *host) validateEKIdentifiers() error {
	for i, id := range h.TPMIDs {
		if isSHA256(normalizeDigest(string(id))) {
			return userErrorf("tpm_ids: entry %d contains colons. If it is a certificate fingerprint, use ek_certificate_sha256", i+1)
		}
		if id.Check() != nil {
			return userErrorf("tpm_ids: entry %d is not sha256- followed by 64 hex digits", i+1)
		}
		if slices.Contains(h.TPMIDs[:i], id) {
			return userErrorf("tpm_ids: entry %d is a duplicate", i+1)
		}
	}
	switch {
	case len(h.TPMIDs) > maxTPMIDs:
		return userErrorf("too many tpm_ids: at most %d", maxTPMIDs)
	case h.EKCertificateSHA256 != "" && h.EKIssuerSerial != "":
		return userError("ek_certificate_sha256 and ek_issuer_serial are mutually exclusive")
	case h.EKCertificateSHA256 != "" && !isSHA256(h.EKCertificateSHA256):
		return userError("ek_certificate_sha256 is not 64 hex digits")
	case h.EKIssuerSerial != "" && !isSHA256(h.EKIssuerSerial):
		return userError("ek_issuer_serial is not 64 hex digits")
	case len(h.TPMIDs) == 0 && h.EKCertificateSHA256 == "" && h.EKIssuerSerial == "":
		return userError("missing endorsement key: set tpm_ids, ek_certificate_sha256 or ek_issuer_serial")
	}
	return nil
}

func isSHA256(text string) bool {
	b, err := hex.DecodeString(text)
	return err == nil && len(b) == 32 && text == strings.ToLower(text)
}

// checkIndexKeysFree returns a userError if one of h's identifiers belongs to another host or has a
// tombstone. The error names that host, so it is meant only for operators.
func checkIndexKeysFree(ctx context.Context, s logical.Storage, name string, h *host) error {
	for _, key := range h.indexKeys() {
		ref, err := load[hostRef](ctx, s, key)
		if err != nil {
			return err
		}
		if ref != nil && ref.Host != name {
			_, id, _ := strings.Cut(key, "/")
			return userErrorf("%s already belongs to host %s", id, ref.Host)
		}
	}
	t, tombName, err := findTombstone(ctx, recordReader{storage: s}, h.indexKeys()...)
	if err != nil {
		return err
	}
	if t != nil {
		return userErrorf("%s was %s: delete tombstone/%s first", tombName, t.describe(), tombName)
	}
	return nil
}

// missingRoles returns the names for which no role exists.
func missingRoles(ctx context.Context, s logical.Storage, names []string) (missing []string, err error) {
	for _, name := range names {
		entry, err := s.Get(ctx, rolePrefix+name)
		if err != nil {
			return nil, err
		}
		if entry == nil {
			missing = append(missing, name)
		}
	}
	return missing, nil
}

func warnMissingRoles(resp *logical.Response, roles []string) {
	if len(roles) > 0 {
		resp.AddWarning("unknown roles: " + strings.Join(roles, ", ") + ". If they are created later, this host may use them")
	}
}
