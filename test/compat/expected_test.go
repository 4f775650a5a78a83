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

// expectedState is how the stored state read when it was stored.
type expectedState struct {
	Records       map[string]any        // of the auth method, by path
	Hosts         map[string]storedHost // by name
	Status        map[string]any        // of the Keylime host
	OriginalFiles []string              `json:"by-hand"` // what it had before omen-agent: lines of find and sha256sum
}

// storedHost logs in as Host in Role, or is refused by Rule.
type storedHost struct {
	Role, Rule, Host string
	TPMID            string `json:"tpm_id"`
}

func (e *expectedState) load(t *testing.T) {
	t.Helper()
	must.OK(t, json.Unmarshal(must.Get(os.ReadFile("stored/expected.json"))(t), e))
}

// unstableKeys are for people, and change as they like; the others depend on when they are said.
var unstableKeys = []string{"text", "why", "remarks", "cannot_use_tpm_keys", "renew_at", "next_renewal", "alarms", "level", "sinks"}

// findRegression is what of an answer is not there any more, or is another. More is no loss.
func findRegression(old, current any) string {
	switch old := old.(type) {
	case map[string]any:
		current, _ := current.(map[string]any)
		for key, value := range old {
			if slices.Contains(unstableKeys, key) {
				continue
			}
			if diff := findRegression(value, current[key]); diff != "" {
				return key + " " + diff
			}
		}
		return ""
	case []any:
		current, _ := current.([]any)
		if len(old) != len(current) {
			return fmt.Sprintf("had %d entries, has %d", len(old), len(current))
		}
		for i, value := range old {
			if diff := findRegression(value, current[i]); diff != "" {
				return fmt.Sprintf("%d %s", i, diff)
			}
		}
		return ""
	}
	if !reflect.DeepEqual(old, current) {
		return fmt.Sprintf("was %v, is %v", old, current)
	}
	return ""
}
