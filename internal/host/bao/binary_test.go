// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"encoding/json"
	"maps"
	"testing"
)

// FuzzValuesSurviveJSON checks that every accepted value survives a round trip through JSON, which
// is how sealed copies store values.
func FuzzValuesSurviveJSON(f *testing.F) {
	f.Add("psk", "text")
	f.Add("psk", "\ufffd") // earlier versions stored values that contain U+FFFD
	f.Add("keytab:base64", "BQL/\n/gA=\n")
	f.Add("keytab:base64", "77+9")
	f.Add(":base64", "")
	f.Fuzz(func(t *testing.T, key, text string) {
		values, err := NewValues(map[string]any{key: text})
		if err != nil {
			return
		}
		stored, err := json.Marshal(values.Encode())
		if err != nil {
			t.Fatal(err)
		}
		var data map[string]any
		if err := json.Unmarshal(stored, &data); err != nil {
			t.Fatal(err)
		}
		restored, err := NewValues(data)
		if err != nil {
			t.Fatal(err)
		}
		if !maps.Equal(restored.Reveal(), values.Reveal()) {
			t.Errorf("got %q, want %q", restored.Reveal(), values.Reveal())
		}
	})
}
