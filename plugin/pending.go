// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"encoding/hex"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
)

// pendingTPM is a TPM that has proven its identity and is waiting for an operator's approval. The
// manufacturer, model, firmware and subject come from the vendor-signed EK certificate. WantedName
// comes from the host and is not verified.
type pendingTPM struct {
	Role          string         `json:"role"`
	WantedName    string         `json:"wanted_name,omitempty"`
	EKClass       attest.EKClass `json:"ek_class"`
	Manufacturer  string         `json:"manufacturer"`
	Model         string         `json:"model"`
	Firmware      string         `json:"firmware"`
	Subject       string         `json:"ek_subject"`
	CertificateID string         `json:"ek_certificate_sha256"`
	PCRDigest     string         `json:"pcr_digest"`
	Remote        string         `json:"source_address"`
	FirstSeen     time.Time      `json:"first_seen"`
	AKName        string         `json:"ak_name,omitempty"` // hex TPM Name of the AK used in the login
}

// maxPendingAge is the age at which tidy removes a TPM from the pending queue. The TPM is queued
// again by its next login.
const maxPendingAge = 7 * 24 * time.Hour

// addToPendingQueue handles a login by a TPM that no host record lists, and always returns an
// error. It also returns an admission whose audit write adds the TPM to the pending queue, unless
// the TPM is already queued or the queue is full.
func (b *backend) addToPendingQueue(ctx context.Context, rd recordReader, p proof) (*admission, error) {
	id := p.challenge.tpmID()
	existing, err := get[pendingTPM](ctx, rd, pendingPrefix+string(id))
	if err != nil {
		return nil, err
	}
	refusal := attest.Refuse(attest.RulePending, "%s is waiting for approval", id)
	if existing != nil {
		return nil, refusal
	}
	record, err := b.newPendingTPM(p)
	if err != nil {
		return nil, err
	}
	cfg, err := getConfig(ctx, rd)
	if err != nil {
		return nil, err
	}
	queuedIDs, err := rd.storage.ListPage(ctx, pendingPrefix, "", cfg.PendingLimit+1)
	if err != nil {
		return nil, err
	}
	if len(queuedIDs) >= cfg.PendingLimit {
		return nil, attest.Refuse(attest.RulePending, "queue is full: %d TPMs are waiting for approval, cannot add %s", len(queuedIDs), id)
	}
	a := &admission{isEnrolment: true}
	a.addAuditWrite(func(ctx context.Context, s logical.Storage) error {
		return save(ctx, s, pendingPrefix+string(id), record)
	})
	return a, refusal
}

// removeFromPendingQueue removes a TPM from the pending queue once it has been enrolled by any
// method. Otherwise an operator could deny the queue entry of an existing host.
func removeFromPendingQueue(ctx context.Context, s logical.Storage, id attest.TPMID) error {
	entry, err := s.Get(ctx, pendingPrefix+string(id))
	if err != nil || entry == nil {
		return err
	}
	return s.Delete(ctx, pendingPrefix+string(id))
}

func (b *backend) newPendingTPM(p proof) (*pendingTPM, error) {
	ek, ok := b.ekCache.entries.Get(ekCacheKey(p.challenge.configHash, p.challenge.ekCertHash))
	if !ok {
		return nil, attest.Refuse(attest.RuleState, "the details of the endorsement key certificate are no longer available")
	}
	return &pendingTPM{
		Role: p.request.Role, WantedName: p.request.WantedName, EKClass: p.challenge.ekClass,
		Manufacturer: quoteDetail(ek.Manufacturer), Model: quoteDetail(ek.Model), Firmware: quoteDetail(ek.Firmware),
		Subject: quoteDetail(ek.Subject), CertificateID: hex.EncodeToString(ek.Certificate[:]),
		PCRDigest: p.pcrDigest(), Remote: p.remoteAddr,
		FirstSeen: b.wallClock().UTC().Truncate(time.Second), AKName: hex.EncodeToString(p.ak.Name()),
	}, nil
}
