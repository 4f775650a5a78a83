// SPDX-License-Identifier: Apache-2.0

package keylimestatus

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"funlab.casa/omen/internal/shared/keylimestate"
)

// DropKeptHint points to the steps that make Omen forget a kept policy.
const DropKeptHint = `To drop a kept policy, see "Drift" in /usr/share/doc/omen/docs/reference/keylime.md.`

// KeptPolicies describes the boot and PCR policies that Omen restores whenever it adds the Keylime agent. It
// returns "" if there are none.
func KeptPolicies(r keylimestate.Record) string {
	if r.Settings == nil || r.Binding == nil {
		return ""
	}
	kept := r.Binding.ManualPolicies
	var parts []string
	if kept.Boot != "" {
		parts = append(parts, fmt.Sprintf("the kept boot policy %q", kept.Boot))
	}
	var pcrs map[string]json.RawMessage
	_ = json.Unmarshal([]byte(kept.TPM), &pcrs) // the plugin accepts only valid JSON or ""
	delete(pcrs, "mask")
	if len(pcrs) > 0 {
		parts = append(parts, "the kept values of PCR "+strings.Join(slices.Sorted(maps.Keys(pcrs)), ", "))
	}
	return strings.Join(parts, " and ")
}

// KeptRuntimePolicy returns the name of the kept runtime policy that Omen assigns when it adds the Keylime
// agent with the given settings. It returns "" if there is no such policy, or if the settings replace it.
func KeptRuntimePolicy(r keylimestate.Record, settings keylimestate.Settings) string {
	if settings.Policy != "" && settings.ReplacePolicy {
		return ""
	}
	kept := r.InheritedPolicies
	if r.Binding != nil {
		kept = cmp.Or(r.Binding.ManualPolicies, kept)
	}
	return kept.Runtime
}
