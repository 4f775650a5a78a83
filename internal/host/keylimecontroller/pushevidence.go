// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"context"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"path"
	"strconv"

	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/internal/shared/keylimestate"
)

// storedAttestation is an attestation in version 3 of the verifier's API.
type storedAttestation struct {
	Links      struct{ Self string }
	Attributes struct {
		Evaluation string
		Evidence   []evidenceItem
	}
}

// evidenceItem is a quote or a log in a storedAttestation.
type evidenceItem struct {
	Type         string `json:"evidence_type"`
	Capabilities struct {
		Keys []struct{ Public []byte } `json:"certification_keys"`
	}
	Parameters struct{ Challenge []byte } `json:"chosen_parameters"`
	Data       struct {
		Message, Signature []byte
	}
}

// attestation reads an attestation of a push agent, given its index or "latest".
func (k *keylimeClient) attestation(ctx context.Context, uuid, index string) (*storedAttestation, error) {
	var response struct{ Data storedAttestation }
	request := probe.Request{Version: "3.0", Path: "/agents/" + uuid + "/attestations/" + index, Limit: maxLargeResponseSize}
	if err := k.verifier.Do(ctx, request, &response); err != nil {
		return nil, err
	}
	return &response.Data, nil
}

// listedAK returns the TPM2B_PUBLIC with the given digest, or nil if the agent has not listed it.
func (a *storedAttestation) listedAK(digest string) []byte {
	for _, item := range a.Attributes.Evidence {
		for _, key := range item.Capabilities.Keys {
			// The agent may omit the length prefix.
			prefixed := append(binary.BigEndian.AppendUint16(nil, uint16(len(key.Public))), key.Public...)
			for _, candidate := range [][]byte{key.Public, prefixed} {
				if hexDigest(candidate) == digest {
					return candidate
				}
			}
		}
	}
	return nil
}

// item returns the evidence of the given type, or the zero value if there is none.
func (a *storedAttestation) item(evidenceType string) evidenceItem {
	for _, item := range a.Attributes.Evidence {
		if item.Type == evidenceType {
			return item
		}
	}
	return evidenceItem{}
}

// verify checks the quote of a complete attestation with the AK that has the given digest.
func (a *storedAttestation) verify(akDigest string) (pushAttestation, error) {
	index, err := strconv.Atoi(path.Base(a.Links.Self))
	if err != nil || index < 0 {
		return pushAttestation{}, errors.New("the attestation has no index")
	}
	evaluation := a.Attributes.Evaluation
	if evaluation != "pass" && evaluation != "fail" {
		return pushAttestation{index: index}, nil
	}
	quote := a.item("tpm_quote")
	nonce := base64.StdEncoding.EncodeToString(quote.Parameters.Challenge)
	attested, err := verifySignedQuote(quote.Data.Message, quote.Data.Signature, nonce, a.listedAK(akDigest))
	if err != nil {
		return pushAttestation{}, err
	}
	return pushAttestation{index: index, complete: true, passed: evaluation == "pass", clock: attested.ClockInfo}, nil
}

// pushHistory returns the history of a push agent. Reading an attestation fails unless its quote
// comes from the binding's AK.
func (k *keylimeClient) pushHistory(binding keylimestate.Binding) pushHistory {
	return func(ctx context.Context, index string) (pushAttestation, error) {
		stored, err := k.attestation(ctx, binding.UUID, index)
		if err != nil {
			return pushAttestation{}, err
		}
		return stored.verify(binding.AK)
	}
}
