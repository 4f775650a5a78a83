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
)

// host is the record of one machine.
type host struct {
	// TPMIDs are all TPM IDs of the board. The first logs in; the others are
	// reserved, so that the board has no second name. None: the machine is named
	// by its EK certificate and has not logged in yet.
	TPMIDs []attest.TPMID `json:"tpm_ids"`
	// At most one of these names the endorsement key where its TPM ID is not known.
	EKCertificateSHA256 string `json:"ek_certificate_sha256,omitempty"`
	EKIssuerSerial      string `json:"ek_issuer_serial,omitempty"`

	Roles []string `json:"roles"`
	// PCRDigests are the accepted values of a quote's pcrDigest, hex, beside those
	// of the role's baselines.
	PCRDigests         []string        `json:"pcr_digests"`
	AllowUncertifiedEK bool            `json:"allow_uncertified_ek,omitempty"`
	State              hostState       `json:"state"`
	WayIn              enrolmentMethod `json:"way_in"`
	Enrolled           time.Time       `json:"enrolled"`

	StateChange stateChange `json:"state_change,omitzero"`
}

// hostState says whether a host may log in.
type hostState string

const (
	hostActive      hostState = "active"
	hostDisabled    hostState = "disabled"    // for a time
	hostQuarantined hostState = "quarantined" // not to be trusted until somebody has looked
)

// Bounds of a host record.
const (
	maxTPMIDs     = 8
	maxHostRoles  = 64
	maxPCRDigests = 256
	maxSerialText = 512
)

// userError is an operator's mistake, in words for the operator.
type userError string

func (e userError) Error() string { return string(e) }

func userErrorf(format string, args ...any) userError { return userError(fmt.Sprintf(format, args...)) }

func validateHostName(name string) error {
	if attest.CheckHostName(name) != nil {
		return userError("invalid host name: use 1 to 63 characters of a-z, 0-9 and -, no dot; root and default are reserved")
	}
	return nil
}

// indexKeys are the places in the indexes that a record takes.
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

// newHost is a record to which a way in still has to give a TPM and roles.
func newHost(method enrolmentMethod, now time.Time) *host {
	return &host{
		TPMIDs: []attest.TPMID{}, Roles: []string{}, PCRDigests: []string{},
		State: hostActive, WayIn: method, Enrolled: now.UTC().Truncate(time.Second),
	}
}

// hostTx is a transaction that changes host records, and the TPMs of which memory
// forgets when they were last seen once it is stored, and not before.
type hostTx struct {
	logical.Storage
	resetLastSeen []attest.TPMID
}

// editHosts changes host records: all that do writes, or nothing, see [backend.transact].
func (b *backend) editHosts(ctx context.Context, s logical.Storage, fn func(*hostTx) error) error {
	var tx *hostTx
	err := b.transact(ctx, s, func(s logical.Storage) error {
		tx = &hostTx{Storage: s}
		return fn(tx)
	})
	if err != nil {
		return err
	}
	for _, id := range tx.resetLastSeen {
		b.lastSeen.remove(id)
	}
	return nil
}

// primaryTPMID is the TPM ID that logs in; empty where none is known yet.
func (h *host) primaryTPMID() attest.TPMID {
	if h == nil || len(h.TPMIDs) == 0 {
		return ""
	}
	return h.TPMIDs[0]
}

// primaryTPMChanged reports whether another TPM than before is to log in.
func primaryTPMChanged(prev, h *host) bool {
	return prev.primaryTPMID() != "" && prev.primaryTPMID() != h.primaryTPMID()
}

// isSameMachine reports whether what was said about the machine of the record before
// holds for h's.
func isSameMachine(prev, h *host) bool {
	switch {
	case prev == nil:
		return false // somebody may have been refused under that name
	case prev.primaryTPMID() != "":
		return prev.primaryTPMID() == h.primaryTPMID()
	default:
		return prev.EKCertificateSHA256 == h.EKCertificateSHA256 && prev.EKIssuerSerial == h.EKIssuerSerial
	}
}

// putHost writes a record and its places in the indexes in place of the record
// before, which may be nil. What the record gives up leaves tombstones, and what
// was said about a board goes with it.
func (b *backend) putHost(ctx context.Context, tx *hostTx, name string, prev, h *host, reason string) error {
	if err := checkIndexKeysFree(ctx, tx, name, h); err != nil {
		return err
	}
	return b.putHostUnchecked(ctx, tx, name, prev, h, reason)
}

// putHostUnchecked is putHost for a record whose places in the indexes are known to be free.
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
	return save(ctx, tx, hostPrefix+name, h)
}

// cleanUpTPMRecords takes TPMs that became a host's from the queue, and the pin from those
// that are reserved: the board's AK may be pinned to the EK that used to log in.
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

// releaseIndexKeys takes away what before has in the indexes and h, which may be nil, does
// not keep.
func (b *backend) releaseIndexKeys(ctx context.Context, tx *hostTx, name string, prev, h *host, reason string) error {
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

// removeHost removes a host record and all that belongs to it.
func (b *backend) removeHost(ctx context.Context, tx *hostTx, name string) error {
	h, err := load[host](ctx, tx, hostPrefix+name)
	if err != nil || h == nil {
		return err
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
	return tx.Delete(ctx, hostPrefix+name)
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

// applyFields takes over the fields that a write names and checks the whole.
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

// normalizeDigest is a SHA-256 as we write it: openssl has colons between the bytes, and
// Windows capitals.
func normalizeDigest(text string) string {
	return strings.ToLower(strings.ReplaceAll(strings.TrimSpace(text), ":", ""))
}

// normalizeTPMID takes the hash alone as well: so other programs write what is a TPM ID here.
// One with colons is a fingerprint, and most likely that of a certificate.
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

// lowerCaseNames are names as the path of a role reads them.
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

// validateEKIdentifiers wants the endorsement key named, and in one way.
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

// checkIndexKeysFree refuses a key that belongs to another host, by that host's name, or
// that was given up: only operators hear this.
func checkIndexKeysFree(ctx context.Context, s logical.Storage, name string, h *host) error {
	for _, key := range h.indexKeys() {
		o, err := load[hostRef](ctx, s, key)
		if err != nil {
			return err
		}
		if o != nil && o.Host != name {
			_, id, _ := strings.Cut(key, "/")
			return userErrorf("%s already belongs to host %s", id, o.Host)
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

// missingRoles are those names that no role has.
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
