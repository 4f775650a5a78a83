// SPDX-License-Identifier: Apache-2.0

package report

import (
	"encoding/json"
	"strings"
	"testing"
)

var validReportJSON = `{"version":"v0.3.0","join_document":"` + strings.Repeat("d", 64) + `","roots":["` + strings.Repeat("e", 64) + `"],` +
	`"certificates":[{"name":"nginx","serial":"0a:1b","state":"served"}],"alarms":[{"kind":"clock","level":"warning","since":"2026-01-02T03:04:05Z"}]}`

func TestDecode(t *testing.T) {
	for _, tc := range []struct{ old, replacement, wantErr string }{
		{"", "", ""},
		{`"serial":"0a:1b",`, "", ""},
		{"v0.3.0", "", "version"},
		{"v0.3.0", `v0.3.0\n`, "version"},
		{`"served"`, `"served","observed":"in-use"`, ""},
		{`"served"`, `"served","observed":"in\nuse"`, "certificates"},
		{`"alarms"`, `"secrets":[{"name":"db","state":"present","observed":"$(id)"}],"alarms"`, "secrets"},
		{"ddd", "../", "join_document"},
		{"eee", "EEE", "roots"},
		{"nginx", `a;\u001b`, "certificates"},
		{"0a:1b", "../x", "certificates"},
		{"served", "fine", "certificates"},
		{"clock", "a b", "alarms"},
		{"warning", "none", "alarms"},
		{"2026-01-02T03:04:05Z", "0001-01-01T00:00:00Z", "alarms"},
		{"roots", "rights", "unknown field"},
		{"roots", "Roots", "unknown field"},
		{`"v0.3.0"`, "3", "the wrong type"},
		{"]}", "]}{}", "unknown field"},
		{"{", "{" + strings.Repeat(" ", MaxSize), "longer than"},
	} {
		_, err := Decode([]byte(strings.Replace(validReportJSON, tc.old, tc.replacement, 1)))
		if (err == nil) != (tc.wantErr == "") || err != nil && !strings.Contains(err.Error(), tc.wantErr) {
			t.Errorf("%.20q for %q: %v, want %q", tc.replacement, tc.old, err, tc.wantErr)
		}
	}
}

// FuzzDecode checks that an accepted report contains no characters that have a special meaning in a
// terminal, a shell or a path.
func FuzzDecode(f *testing.F) {
	f.Add([]byte(validReportJSON))
	f.Add([]byte(`{"version":"dev"}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		r, err := Decode(data)
		if err != nil {
			return
		}
		if reencoded, err := json.Marshal(r); err != nil || strings.ContainsAny(string(reencoded), "\\/;$`' ") {
			t.Errorf("%s: %v", reencoded, err)
		}
	})
}
