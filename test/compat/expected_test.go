// SPDX-License-Identifier: Apache-2.0

package compat_test

import (
	"encoding/json"
	"fmt"
	"os"
	"reflect"
	"slices"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// expected is how the stored state read when it was stored.
type expected struct {
	Records map[string]any        // of the auth method, by path
	Hosts   map[string]storedHost // by name
	Status  map[string]any        // of the Keylime host
	ByHand  []string              `json:"by-hand"` // what it had before omen-agent: lines of find and sha256sum
}

// storedHost logs in as Host in Role, or is refused by Rule.
type storedHost struct {
	Role, Rule, Host string
	TPMID            string `json:"tpm_id"`
}

func (e *expected) read(t *testing.T) {
	t.Helper()
	must.OK(t, json.Unmarshal(must.Get(os.ReadFile("stored/expected.json"))(t), e))
}

// words are for people, and change as they like; the others depend on when they are said.
var words = []string{"text", "why", "remarks", "cannot_use_tpm_keys", "renew_at", "next_renewal", "alarms", "level", "sinks"}

// lost is what of an answer is not there any more, or is another. More is no loss.
func lost(before, now any) string {
	switch before := before.(type) {
	case map[string]any:
		now, _ := now.(map[string]any)
		for key, value := range before {
			if slices.Contains(words, key) {
				continue
			}
			if what := lost(value, now[key]); what != "" {
				return key + " " + what
			}
		}
		return ""
	case []any:
		now, _ := now.([]any)
		if len(before) != len(now) {
			return fmt.Sprintf("had %d entries, has %d", len(before), len(now))
		}
		for at, value := range before {
			if what := lost(value, now[at]); what != "" {
				return fmt.Sprintf("%d %s", at, what)
			}
		}
		return ""
	}
	if !reflect.DeepEqual(before, now) {
		return fmt.Sprintf("was %v, is %v", before, now)
	}
	return ""
}
