// SPDX-License-Identifier: Apache-2.0

package remote

import "errors"

var errTooLong = errors.New("the output of omen-agent is too long")

// head takes so many bytes, and no more.
type head struct {
	text []byte
	most int
}

// Write is of io.Writer.
func (h *head) Write(b []byte) (int, error) {
	if len(h.text)+len(b) > h.most {
		return 0, errTooLong
	}
	h.text = append(h.text, b...)
	return len(b), nil
}

// tail keeps the last bytes.
type tail struct {
	text []byte
	most int
}

// Write is of io.Writer.
func (t *tail) Write(b []byte) (int, error) {
	t.text = append(t.text, b...)
	t.text = t.text[max(0, len(t.text)-t.most):]
	return len(b), nil
}

// String is what is kept.
func (t *tail) String() string { return string(t.text) }
