// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"slices"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
)

// findHost finds the host of a proven TPM, or makes it one as the role says. In
// this order, each with the rule that refuses:
//
//   - a record lists the TPM ID, as the one that logs in and not as a reserved one
//     (tpm-taken), and a ticket that comes along is the one it spent (ticket)
//   - neither the TPM nor its EK certificate was given up by a host (host-disabled)
//   - an endorsement key without certificate is listed, or nobody (ek-certificate)
//   - a record lists the EK certificate
//   - the role's way in: nobody else (host-unknown), a ticket (ticket, name-taken),
//     an approval that waits for it (name-taken) or the pending queue (pending)
func (b *backend) findHost(ctx context.Context, rd recordReader, p proof, r *role) (*admission, error) {
	id := p.challenge.tpmID()
	a, err := b.findHostByTPMID(ctx, rd, p, tpmPrefix+string(id))
	if err != nil || a != nil {
		return a, err
	}
	keys := p.indexKeys()
	t, tombName, err := findTombstone(ctx, rd, keys...)
	if err != nil {
		return nil, err
	}
	if t != nil {
		return nil, attest.Refuse(attest.RuleHostDisabled, "%s was %s: tombstone/%s blocks %s", tombName, t.describe(), tombName, id)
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

// indexKeys are the places in the indexes that a proven TPM can be found by, its TPM
// ID first.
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

// findHostByTPMID is the host whose record lists the TPM ID, or nil.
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
	return &admission{hostName: name, record: h}, b.checkTicketOfExistingHost(ctx, rd, p)
}

// findHostByCertificate is the host whose record names the EK certificate, or nil. Of several records
// the first counts, unless one of them is not active: that one speaks of this board.
func (b *backend) findHostByCertificate(ctx context.Context, rd recordReader, p proof, keys []string) (found *admission, err error) {
	for _, key := range keys {
		a, err := b.bindTPMID(ctx, rd, p, key)
		switch {
		case found == nil && err != nil:
			return nil, err
		case found == nil:
			found = a
		case a != nil && a.record.State != hostActive:
			return a, nil
		}
	}
	return found, nil
}

// bindTPMID gives a host that was listed by its EK certificate the TPM ID that its
// first login proves. Later logins find it by that.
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
	a := &admission{hostName: name, record: &updated, isEnrolment: true}
	a.addAcceptWrite(func(ctx context.Context, s logical.Storage) error {
		return b.putHost(ctx, &hostTx{Storage: s}, name, h, &updated, "")
	})
	return a, nil
}

// lookupHostByIndex is the host that has a place in an index; nil when none has.
func lookupHostByIndex(ctx context.Context, rd recordReader, key string) (string, *host, error) {
	o, err := get[hostRef](ctx, rd, key)
	if err != nil || o == nil {
		return "", nil, err
	}
	h, err := get[host](ctx, rd, hostPrefix+o.Host)
	if err != nil {
		return "", nil, err
	}
	if h == nil {
		return "", nil, attest.Refuse(attest.RuleHostUnknown, "index points to host %s, which has no record", o.Host)
	}
	return o.Host, h, nil
}
