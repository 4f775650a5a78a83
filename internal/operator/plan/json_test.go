// SPDX-License-Identifier: Apache-2.0

package plan

import (
	"encoding/json"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
)

// Several commands print a plan as JSON, so a new field must not appear there by accident.
func TestPlanJSONHasOnlyReleasedFields(t *testing.T) {
	p := &Plan{}
	p.Add("step", openbao.Write("path", nil))
	got, err := json.Marshal(p)
	if want := `{"steps":[{"does":"step"}],"done":0}`; err != nil || string(got) != want {
		t.Errorf("got %s, %v; want %s", got, err, want)
	}
}
