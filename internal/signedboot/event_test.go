// SPDX-License-Identifier: Apache-2.0

package signedboot

import (
	"encoding/binary"
	"strings"
	"testing"
	"unicode/utf16"
)

func encodeUTF16(text string) (data []byte) {
	for _, unit := range utf16.Encode([]rune(text)) {
		data = binary.LittleEndian.AppendUint16(data, unit)
	}
	return data
}

// FuzzDecodeUTF16 checks that decoding loses nothing but trailing NULs.
func FuzzDecodeUTF16(f *testing.F) {
	for _, seed := range []string{wide("ro quiet"), "a\x00b", "\x00\xd8", "a\x00\x00\x00b\x00", "\x3d\xd8\x00\xde"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, data string) {
		text, ok := decodeUTF16([]byte(data))
		if !ok {
			return
		}
		rest, isPrefix := strings.CutPrefix(data, string(encodeUTF16(text)))
		if !isPrefix || strings.Trim(rest, "\x00") != "" || strings.Contains(text, "\x00") {
			t.Errorf("%q became %q", data, text)
		}
	})
}
