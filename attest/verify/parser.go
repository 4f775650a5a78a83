// SPDX-License-Identifier: Apache-2.0

package verify

import (
	"encoding/binary"

	"github.com/google/go-tpm/tpm2"
)

// parser reads TPM structures, which are big-endian and unpadded. After an error, all reads return
// zero values and done returns false.
type parser struct {
	rest   []byte
	failed bool
}

func (p *parser) take(n int) []byte {
	if p.failed || n > len(p.rest) {
		p.failed = true
		return nil
	}
	b := p.rest[:n:n]
	p.rest = p.rest[n:]
	return b
}

func (p *parser) uint16() uint16 {
	if b := p.take(2); b != nil {
		return binary.BigEndian.Uint16(b)
	}
	return 0
}

func (p *parser) uint32() uint32 {
	if b := p.take(4); b != nil {
		return binary.BigEndian.Uint32(b)
	}
	return 0
}

func (p *parser) uint64() uint64 {
	if b := p.take(8); b != nil {
		return binary.BigEndian.Uint64(b)
	}
	return 0
}

// tpm2b reads a TPM2B and returns its contents, which must be at most limit bytes long.
func (p *parser) tpm2b(limit int) []byte {
	n := int(p.uint16())
	if n > limit {
		p.failed = true
		return nil
	}
	return p.take(n)
}

// yesNo reads a TPMI_YES_NO, which must be 0 or 1.
func (p *parser) yesNo() bool {
	b := p.take(1)
	if b == nil || b[0] > 1 {
		p.failed = true
		return false
	}
	return b[0] == 1
}

// maxSelections is the maximum number of PCR banks that a TPM can have.
const maxSelections = 16

// selections reads a TPML_PCR_SELECTION.
func (p *parser) selections() []pcrSelection {
	count := p.uint32()
	if count > maxSelections {
		p.failed = true
		return nil
	}
	var list []pcrSelection
	for range count {
		s := pcrSelection{bank: tpm2.TPMAlgID(p.uint16())}
		if size := p.take(1); size != nil {
			s.bitmap = p.take(int(size[0]))
		}
		list = append(list, s)
	}
	return list
}

// done reports whether all reads succeeded and consumed the entire input.
func (p *parser) done() bool { return !p.failed && len(p.rest) == 0 }
