// SPDX-License-Identifier: Apache-2.0

package tpm

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
)

// ErrNoCertificate means that a certificate's NV index is not defined, so the TPM has no
// certificate of that type.
var ErrNoCertificate = errors.New("no certificate in the TPM")

// Size limits for TPM2_NV_Read. Every TPM supports chunks of 512 bytes.
const (
	nvChunkSize = 512
	nvMaxSize   = 8 << 10
)

// ReadCertificate reads one DER certificate from an NV index, using the index's own empty password
// or owner authorization. It strips the headers and padding that vendors add; see
// [attest.CutCertificate]. It returns [ErrNoCertificate] if the index is not defined.
func (t *TPM) ReadCertificate(ctx context.Context, index tpm2.TPMHandle) ([]byte, error) {
	content, err := t.readIndex(ctx, index)
	if err != nil {
		return nil, err
	}
	der, _, err := attest.CutCertificate(content)
	if err != nil {
		return nil, fmt.Errorf("read NV index 0x%08x: %w", uint32(index), err)
	}
	return der, nil
}

// The range of NV indices that hold the EK certificate chain (TCG EK Credential Profile 2.5,
// section 2.2.1.5.2), and the maximum number of indices to read.
const (
	firstChainIndex = tpm2.TPMHandle(0x01c00100)
	lastChainIndex  = tpm2.TPMHandle(0x01c001ff)
	maxChainIndices = 8
)

// ReadChain returns the CA certificates that the TPM stores for its EK certificates, in the order
// in which they are stored. Most TPMs store no chain.
//
// The certificates are concatenated in NV memory, and may span NV indices. Parsing stops at the
// first data that is not a certificate.
func (t *TPM) ReadChain(ctx context.Context) (chain [][]byte, err error) {
	indices, err := t.chainIndices(ctx)
	if err != nil {
		return nil, fmt.Errorf("find NV indices: %w", err)
	}
	var content []byte
	for _, index := range indices {
		part, err := t.readIndex(ctx, index)
		if err != nil {
			return nil, err
		}
		content = append(content, part...)
	}
	for {
		der, rest, cutErr := attest.CutCertificate(attest.TrimPadding(content))
		if cutErr != nil {
			return chain, nil //nolint:nilerr // the chain ends where the certificates end
		}
		chain = append(chain, der)
		content = rest
	}
}

func (t *TPM) chainIndices(ctx context.Context) ([]tpm2.TPMHandle, error) {
	response, err := tpm2.GetCapability{
		Capability: tpm2.TPMCapHandles, Property: uint32(firstChainIndex), PropertyCount: maxChainIndices,
	}.Execute(t.transport(ctx))
	if err != nil {
		return nil, err
	}
	list, err := response.CapabilityData.Data.Handles()
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(list.Handle, func(h tpm2.TPMHandle) bool { return h < firstChainIndex || h > lastChainIndex }), nil
}

func (t *TPM) readIndex(ctx context.Context, index tpm2.TPMHandle) ([]byte, error) {
	response, err := tpm2.NVReadPublic{NVIndex: index}.Execute(t.transport(ctx))
	if errors.Is(err, tpm2.TPMRCHandle) {
		return nil, fmt.Errorf("NV index 0x%08x: %w", uint32(index), ErrNoCertificate)
	}
	if err != nil {
		return nil, fmt.Errorf("%w 0x%08x: %w", ErrIndexLookup, uint32(index), err)
	}
	content, err := t.readNV(ctx, index, response)
	if err != nil {
		return nil, fmt.Errorf("read NV index 0x%08x: %w", uint32(index), err)
	}
	return content, nil
}

func (t *TPM) readNV(ctx context.Context, index tpm2.TPMHandle, response *tpm2.NVReadPublicResponse) ([]byte, error) {
	public, err := response.NVPublic.Contents()
	if err != nil {
		return nil, err
	}
	if public.DataSize > nvMaxSize {
		return nil, fmt.Errorf("it has %d bytes, at most %d are allowed", public.DataSize, nvMaxSize)
	}
	namedIndex := tpm2.NamedHandle{Handle: index, Name: response.NVName}
	var readErr error
	for _, reader := range t.nvReadAuthorizations(namedIndex, public.Attributes) {
		content, err := t.readChunks(ctx, reader, namedIndex, public.DataSize)
		if err == nil {
			return content, nil
		}
		readErr = errors.Join(readErr, err)
	}
	if readErr == nil {
		readErr = errors.New("neither its own authorization nor the owner's can read it")
	}
	return nil, readErr
}

// nvReadAuthorizations returns the authorizations that can be used to read an NV index. The index's
// own authorization comes first, because it needs no password.
func (t *TPM) nvReadAuthorizations(index tpm2.NamedHandle, attributes tpm2.TPMANV) []tpm2.AuthHandle {
	var readers []tpm2.AuthHandle
	if attributes.AuthRead {
		readers = append(readers, tpm2.AuthHandle{Handle: index.Handle, Name: index.Name, Auth: tpm2.PasswordAuth(nil)})
	}
	if attributes.OwnerRead {
		readers = append(readers, tpm2.AuthHandle{Handle: tpm2.TPMRHOwner, Auth: t.config.OwnerAuth.session()})
	}
	return readers
}

func (t *TPM) readChunks(ctx context.Context, reader tpm2.AuthHandle, index tpm2.NamedHandle, size uint16) ([]byte, error) {
	content := make([]byte, 0, size)
	for len(content) < int(size) {
		response, err := tpm2.NVRead{
			AuthHandle: reader,
			NVIndex:    index,
			Size:       min(nvChunkSize, size-uint16(len(content))),
			Offset:     uint16(len(content)),
		}.Execute(t.transport(ctx))
		if err != nil {
			return nil, err
		}
		if got := len(response.Data.Buffer); got == 0 || len(content)+got > int(size) {
			return nil, fmt.Errorf("the TPM returned %d bytes at once", got)
		}
		content = append(content, response.Data.Buffer...)
	}
	return content, nil
}
