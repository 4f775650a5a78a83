// SPDX-License-Identifier: Apache-2.0

package remote

import "errors"

var errOutputTooLong = errors.New("the output of omen-agent is too long")

// limitedBuffer takes so many bytes, and no more.
type limitedBuffer struct {
	data  []byte
	limit int
}

// Write is of io.Writer.
func (h *limitedBuffer) Write(p []byte) (int, error) {
	if len(h.data)+len(p) > h.limit {
		return 0, errOutputTooLong
	}
	h.data = append(h.data, p...)
	return len(p), nil
}

// tailBuffer keeps the last bytes.
type tailBuffer struct {
	data  []byte
	limit int
}

// Write is of io.Writer.
func (t *tailBuffer) Write(p []byte) (int, error) {
	t.data = append(t.data, p...)
	t.data = t.data[max(0, len(t.data)-t.limit):]
	return len(p), nil
}

// String is what is kept.
func (t *tailBuffer) String() string { return string(t.data) }
