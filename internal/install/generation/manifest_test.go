// SPDX-License-Identifier: Apache-2.0

package generation

import (
	"slices"
	"testing"

	"funlab.casa/omen/internal/install/record"
)

func FuzzManifest(f *testing.F) {
	f.Add([]byte(`{"version":1,"files":[{"name":"a","mode":420,"uid":0,"gid":0,"sha256":"00"}]}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		var m Manifest
		if record.Decode(data, &m) == nil && slices.ContainsFunc(m.Files, func(e Entry) bool { return !record.IsFileName(e.Name) }) {
			t.Errorf("accepted %+v", m)
		}
	})
}

func TestManifestRejectsInvalidFile(t *testing.T) {
	for entry, valid := range map[Entry]bool{
		{Name: "a.crt", SHA256: "00"}:                true,
		{Name: "a.key", Sealed: true}:                true,
		{Name: "../a.crt", SHA256: "00"}:             false,
		{Name: "a.crt", SHA256: "00", Mode: 0o10000}: false,
		{Name: "a.crt", SHA256: "00", UID: -1}:       false,
		{Name: "a.crt", SHA256: "00", GID: -1}:       false,
		{Name: "a.crt"}:                              false,
		{Name: "a.key", SHA256: "00", Sealed: true}:  false,
	} {
		m := Manifest{Version: manifestVersion, Files: []Entry{entry}}
		if err := m.Check(); (err == nil) != valid {
			t.Errorf("%+v: got %v, want valid: %v", entry, err, valid)
		}
	}
}
