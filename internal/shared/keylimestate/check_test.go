// SPDX-License-Identifier: Apache-2.0

package keylimestate

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"
)

// The operator's tools insert the UUIDs and addresses from a valid report into shell commands and
// URLs, so validation must reject special characters.
func FuzzReportCheck(f *testing.F) {
	f.Add(`{"hosts": [{"host": "web1", "status": {"state": "failing", "uuid": "a.1", "address": "10.0.0.1", "extra": "b"}}]}`)
	f.Add(`{"poll": {"interval": 60}, "unknown": [{"uuid": "a/../b"}], "removed": [".."]}`)
	f.Add(`{"unknown": [{"uuid": "a", "address": "--help"}]}`)
	f.Fuzz(func(t *testing.T, text string) {
		var r Report
		if json.Unmarshal([]byte(text), &r) != nil || r.Check() != nil {
			return
		}
		values := r.Removed
		for _, u := range r.Hosts {
			values = append(values, u.Status.UUID, u.Status.Address, u.Status.ExtraUUID)
		}
		for _, m := range r.Unknown {
			values = append(values, m.UUID, m.Address)
		}
		for _, value := range values {
			if strings.ContainsAny(value, "/?#% \n;$`'\"") || value == ".." {
				t.Errorf("accepted %q", value)
			}
		}
	})
}

func TestReadFleetRejectsRepeatedPage(t *testing.T) {
	_, err := ReadFleet(func(string) (*Fleet, error) { return &Fleet{Next: "web1"}, nil })
	if !errors.Is(err, errPageOrder) {
		t.Errorf("got %v", err)
	}
}
