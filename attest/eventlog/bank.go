// SPDX-License-Identifier: Apache-2.0

package eventlog

import (
	"bytes"
	"crypto/sha256"
	"crypto/sha512"

	"funlab.casa/omen/attest"
)

// maxDigestSize is the digest size of SHA-384, the largest supported bank.
const maxDigestSize = sha512.Size384

// bank describes the PCR bank whose digests are read from the log.
type bank struct {
	name      string
	algorithm uint16 // TPM_ALG_ID
	size      int    // digest size in bytes
}

func newBank(name string) (bank, error) {
	s := attest.Selection{Bank: name, PCRs: []int{0}}
	if err := s.Check(); err != nil {
		return bank{}, err
	}
	return bank{name: name, algorithm: uint16(s.Algorithm()), size: s.Hash().Size()}, nil
}

// digestBuffer can hold a digest of either bank, which lets hashing avoid allocations.
type digestBuffer [maxDigestSize]byte

func (b bank) sum(data []byte) (d digestBuffer) {
	if b.size == sha512.Size384 {
		sum := sha512.Sum384(data)
		copy(d[:], sum[:])
		return d
	}
	sum := sha256.Sum256(data)
	copy(d[:], sum[:])
	return d
}

// digestMatches reports whether data hashes to want.
func (b bank) digestMatches(data, want []byte) bool {
	d := b.sum(data)
	return bytes.Equal(d[:b.size], want)
}
