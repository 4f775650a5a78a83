// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"slices"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
)

// findHost returns the host that a proven TPM belongs to, or enrols the TPM by the role's enrolment
// method. The steps, in order, with the rule of each refusal in parentheses:
//
//   - Look for a record that lists the TPM ID. The ID must be the primary ID, not a reserved ID
//     (tpm-taken), and any ticket in the login must be one that this TPM has already redeemed
//     (ticket).
//   - Reject a TPM ID or EK certificate that has a tombstone (host-disabled).
//   - Reject an unlisted EK that has no certificate (ek-certificate).
//   - Look for a record that lists the EK certificate.
//   - Apply the enrolment method. With allow-list, reject the TPM (host-unknown). With ticket,
//     redeem the ticket (ticket, name-taken). With pending, use an existing approval (name-taken)
//     or queue the TPM (pending).
func (b *backend) findHost(ctx context.Context, rd recordReader, p proof, r *role) (*admission, error) {
	id := p.challenge.tpmID()
	a, err := b.findHostByTPMID(ctx, rd, p, tpmPrefix+string(id))
	if err != nil || a != nil {
		return a, err
	}
	keys := p.indexKeys()
	t, name, err := findTombstone(ctx, rd, keys...)
	if err != nil {
		return nil, err
	}
	if t != nil {
		refusal := attest.Refuse(attest.RuleHostDisabled, "%s was %s: tombstone/%s blocks %s", name, t.describe(), name, id)
		refusal.IsBanned = true
		return nil, refusal
	}
	if p.challenge.ekClass == attest.ClassUncertified {
		return nil, attest.Refuse(attest.RuleEKCertificate, "no host record lists %s, and its endorsement key has no certificate", id)
	}
	if a, err := b.findHostByCertificate(ctx, rd, p, keys[1:]); err != nil || a != nil {
		return a, err
	}
	switch r.WayIn {
	case methodTicket:
		return b.redeemTicket(ctx, rd, p)
	case methodPending:
		if a, err := b.enrolByApproval(ctx, rd, p); err != nil || a != nil {
			return a, err
		}
		return b.addToPendingQueue(ctx, rd, p)
	default:
		return nil, attest.Refuse(attest.RuleHostUnknown, "no host record lists %s", id)
	}
}

// indexKeys returns the index keys under which the TPM could be listed. The key for its TPM ID
// comes first.
func (p proof) indexKeys() []string {
	keys := []string{tpmPrefix + string(p.challenge.tpmID())}
	if p.challenge.ekClass == attest.ClassUncertified {
		return keys
	}
	keys = append(keys,
		certPrefix+hex.EncodeToString(p.challenge.ekCertHash[:]),
		serialPrefix+hex.EncodeToString(p.challenge.issuerSerialHash[:]))
	if p.challenge.ekCertMirrorHash != [sha256.Size]byte{} {
		keys = append(keys, certPrefix+hex.EncodeToString(p.challenge.ekCertMirrorHash[:]))
	}
	return keys
}

// findHostByTPMID returns the host whose record lists the TPM ID, or nil if there is no such host.
func (b *backend) findHostByTPMID(ctx context.Context, rd recordReader, p proof, key string) (*admission, error) {
	name, h, err := lookupHostByIndex(ctx, rd, key)
	if err != nil || h == nil {
		return nil, err
	}
	id := p.challenge.tpmID()
	if !slices.Contains(h.TPMIDs, id) {
		return nil, attest.Refuse(attest.RuleHostUnknown, "index points to host %s for %s, but the host record does not list it", name, id)
	}
	if h.TPMIDs[0] != id {
		return nil, attest.Refuse(attest.RuleTPMTaken, "%s is a reserved TPM ID: host %s logs in with %s", id, name, h.TPMIDs[0])
	}
	return &admission{hostName: name, hostRecord: h}, b.checkTicketOfExistingHost(ctx, rd, p)
}

// findHostByCertificate returns the host whose record lists the EK certificate, or nil if there is
// no such host. If several records match, the first wins, unless a later record is disabled or
// quarantined. All matching records describe the same TPM, so blocking any of them must block the
// TPM.
func (b *backend) findHostByCertificate(ctx context.Context, rd recordReader, p proof, keys []string) (found *admission, err error) {
	for _, key := range keys {
		a, err := b.bindTPMID(ctx, rd, p, key)
		refusal, ok := errors.AsType[*attest.Refusal](err)
		belongsToOtherTPM := ok && refusal.Rule == attest.RuleTPMTaken
		switch {
		case found != nil && belongsToOtherTPM:
			// Ignore this additional match, because its host record already belongs to another TPM.
		case err != nil:
			// An unreadable host record fails the login even if another record has matched, because
			// it may be quarantined.
			return nil, err
		case found == nil:
			found = a
		case a != nil && a.hostRecord.State != hostActive:
			return a, nil
		}
	}
	return found, nil
}

// bindTPMID adds the proven TPM ID to a host record that lists only the EK certificate. Later
// logins find the host by that ID. It returns nil if key is not in the index.
func (b *backend) bindTPMID(ctx context.Context, rd recordReader, p proof, key string) (*admission, error) {
	name, h, err := lookupHostByIndex(ctx, rd, key)
	if err != nil || h == nil {
		return nil, err
	}
	if len(h.TPMIDs) > 0 {
		return nil, attest.Refuse(attest.RuleTPMTaken, "host %s already has the TPM %s", name, h.TPMIDs[0])
	}
	if err := b.checkTicketOfExistingHost(ctx, rd, p); err != nil {
		return nil, err
	}
	updated := *h
	updated.TPMIDs = []attest.TPMID{p.challenge.tpmID()}
	a := &admission{hostName: name, hostRecord: &updated, isEnrolment: true}
	a.addAcceptWrite(func(ctx context.Context, s logical.Storage) error {
		return b.putHost(ctx, &hostTx{Storage: s}, name, h, &updated, "")
	})
	return a, nil
}

// lookupHostByIndex returns the name and record of the host that an index key points to. The record
// is nil if the key does not exist.
func lookupHostByIndex(ctx context.Context, rd recordReader, key string) (string, *host, error) {
	ref, err := get[hostRef](ctx, rd, key)
	if err != nil || ref == nil {
		return "", nil, err
	}
	h, err := get[host](ctx, rd, hostPrefix+ref.Host)
	if err != nil {
		return "", nil, err
	}
	if h == nil {
		return "", nil, attest.Refuse(attest.RuleHostUnknown, "index points to host %s, which has no record", ref.Host)
	}
	return ref.Host, h, nil
}
