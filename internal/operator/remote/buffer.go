// SPDX-License-Identifier: Apache-2.0

package remote

import "errors"

var errOutputTooLong = errors.New("the output of omen-agent is too long")

// limitedBuffer is a buffer that holds at most limit bytes.
type limitedBuffer struct {
	data       []byte
	limit      int
	overflowed bool
}

// Write implements io.Writer. It returns errOutputTooLong if p would exceed the limit.
func (b *limitedBuffer) Write(p []byte) (int, error) {
	if len(b.data)+len(p) > b.limit {
		b.overflowed = true
		return 0, errOutputTooLong
	}
	b.data = append(b.data, p...)
	return len(p), nil
}

// tailBuffer is a buffer that retains only the last limit bytes.
type tailBuffer struct {
	data  []byte
	limit int
}

// Write implements io.Writer. It discards the oldest bytes and never fails.
func (t *tailBuffer) Write(p []byte) (int, error) {
	t.data = append(t.data, p...)
	t.data = t.data[max(0, len(t.data)-t.limit):]
	return len(p), nil
}

// String returns the retained bytes.
func (t *tailBuffer) String() string { return string(t.data) }
