// SPDX-License-Identifier: Apache-2.0

package proof

import (
	"errors"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
)

// A Creation is the result of TPM2_CertifyCreation, in which the AK certifies its own creation
// data. go-attestation requires it. Omen does not, because it reconstructs the AK's public area
// from its own template.
type Creation struct {
	Data        []byte // TPMS_CREATION_DATA
	Attestation []byte // TPMS_ATTEST
	Signature   []byte // TPMT_SIGNATURE
}

// CertifyCreation recreates the AK, which yields the same primary key, and certifies its creation.
func (m *Machine) CertifyCreation() (c *Creation, err error) {
	ak, err := tpm2.CreatePrimary{
		PrimaryHandle: tpm2.TPMRHEndorsement,
		InPublic:      tpm2.New2B(attest.AKTemplate()),
	}.Execute(m.tpm)
	if err != nil {
		return nil, err
	}
	defer func() {
		_, flushErr := tpm2.FlushContext{FlushHandle: ak.ObjectHandle}.Execute(m.tpm)
		err = errors.Join(err, flushErr)
	}()
	certified, err := tpm2.CertifyCreation{
		SignHandle:     tpm2.AuthHandle{Handle: ak.ObjectHandle, Name: ak.Name, Auth: tpm2.PasswordAuth(nil)},
		ObjectHandle:   tpm2.NamedHandle{Handle: ak.ObjectHandle, Name: ak.Name},
		CreationHash:   ak.CreationHash,
		InScheme:       tpm2.TPMTSigScheme{Scheme: tpm2.TPMAlgNull},
		CreationTicket: ak.CreationTicket,
	}.Execute(m.tpm)
	if err != nil {
		return nil, err
	}
	return &Creation{
		Data:        ak.CreationData.Bytes(),
		Attestation: certified.CertifyInfo.Bytes(),
		Signature:   tpm2.Marshal(certified.Signature),
	}, nil
}
