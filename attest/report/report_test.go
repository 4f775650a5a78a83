// SPDX-License-Identifier: Apache-2.0

package report

import (
	"encoding/json"
	"strings"
	"testing"
)

var whole = `{"version":"v0.3.0","join_document":"` + strings.Repeat("d", 64) + `","roots":["` + strings.Repeat("e", 64) + `"],` +
	`"certificates":[{"name":"nginx","serial":"0a:1b","state":"served"}],"alarms":[{"kind":"clock","level":"warning","since":"2026-01-02T03:04:05Z"}]}`

func TestDecode(t *testing.T) {
	for _, c := range []struct{ old, bent, want string }{
		{"", "", ""},
		{`"serial":"0a:1b",`, "", ""},
		{"v0.3.0", "", "version"},
		{"v0.3.0", `v0.3.0\n`, "version"},
		{"ddd", "../", "join_document"},
		{"eee", "EEE", "roots"},
		{"nginx", `a;\u001b`, "certificates"},
		{"0a:1b", "../x", "certificates"},
		{"served", "fine", "certificates"},
		{"clock", "a b", "alarms"},
		{"warning", "none", "alarms"},
		{"2026-01-02T03:04:05Z", "0001-01-01T00:00:00Z", "alarms"},
		{"roots", "rights", "unknown field"},
		{`"v0.3.0"`, "3", "another type"},
		{"]}", "]}{}", "unknown field"},
		{"{", "{" + strings.Repeat(" ", MaxSize), "longer than"},
	} {
		_, err := Decode([]byte(strings.Replace(whole, c.old, c.bent, 1)))
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%.20q for %q: %v, want %q", c.bent, c.old, err, c.want)
		}
	}
}

// FuzzDecode: an accepted report has no character that a terminal, a shell or a path gives a meaning to.
func FuzzDecode(f *testing.F) {
	f.Add([]byte(whole))
	f.Add([]byte(`{"version":"dev"}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		r, err := Decode(text)
		if err != nil {
			return
		}
		if again, err := json.Marshal(r); err != nil || strings.ContainsAny(string(again), "\\/;$`' ") {
			t.Errorf("%s: %v", again, err)
		}
	})
}
