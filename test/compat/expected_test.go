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

// expectedState holds the values that v0.1 read from the stored state.
type expectedState struct {
	Records map[string]any        // the auth method's records, keyed by path
	Hosts   map[string]storedHost // keyed by host name
	Status  map[string]any        // "omen-agent status" on the Keylime host
	// OriginalFiles describes the Keylime host's files before omen-agent, in the format of
	// listFiles.
	OriginalFiles []string `json:"by-hand"`
}

// storedHost describes the expected result of a stored host's login. The login with Role either
// succeeds under the name Host, or is rejected by Rule.
type storedHost struct {
	Role, Rule, Host string
	TPMID            string `json:"tpm_id"`
}

func (e *expectedState) load(t *testing.T) {
	t.Helper()
	must.OK(t, json.Unmarshal(must.Get(os.ReadFile("stored/expected.json"))(t), e))
}

// unstableKeys lists the JSON keys that comparisons skip. Their values are human-readable messages,
// which may change, or depend on the current time.
var unstableKeys = []string{"text", "why", "remarks", "cannot_use_tpm_keys", "renew_at", "next_renewal", "alarms", "level", "sinks"}

// findRegression describes the first part of the JSON value old that is missing or different in
// current. It returns "" if there is no such part. New keys in current are allowed.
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
