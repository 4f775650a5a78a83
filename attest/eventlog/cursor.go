// SPDX-License-Identifier: Apache-2.0

package eventlog

import "encoding/binary"

// cursor reads little-endian fields from the start of rest. A read past the end sets truncated and
// empties rest, so that all later reads return zero or nil. Callers must check truncated before
// they use the results.
type cursor struct {
	rest      []byte
	truncated bool
}

// take returns the next n bytes as a subslice of rest. n comes from the untrusted log, so it is
// bounds-checked as a uint64 before it is used as an index.
func (c *cursor) take(n uint64) []byte {
	if n > uint64(len(c.rest)) {
		c.rest = nil
		c.truncated = true
		return nil
	}
	taken := c.rest[:n:n]
	c.rest = c.rest[n:]
	return taken
}

func (c *cursor) uint16() uint16 {
	if b := c.take(2); b != nil {
		return binary.LittleEndian.Uint16(b)
	}
	return 0
}

func (c *cursor) uint32() uint32 {
	if b := c.take(4); b != nil {
		return binary.LittleEndian.Uint32(b)
	}
	return 0
}

func (c *cursor) uint64() uint64 {
	if b := c.take(8); b != nil {
		return binary.LittleEndian.Uint64(b)
	}
	return 0
}

// done reports whether the input was consumed exactly, with no read past the end.
func (c *cursor) done() bool { return !c.truncated && len(c.rest) == 0 }
