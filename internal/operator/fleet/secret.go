// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"fmt"
	"slices"

	"funlab.casa/omen/internal/shared/program"
)

// HostSecretPath returns the path of a host-specific secret, relative to kv/.
func HostSecretPath(host, name string) string { return "hosts/" + host + "/" + name }

// SharedSecretPath returns the path of a shared secret, relative to kv/. A host falls back to this
// path if it has no host-specific secret of that name.
func SharedSecretPath(name string) string { return "shared/" + name }

func (h *Host) parseSecrets(v value) *badValue {
	names, isList := v.asStrings()
	for _, name := range names {
		if err := program.CheckSecretName(name); err != nil {
			return &badValue{err.Error(), program.SecretNameHint}
		}
	}
	h.Secrets = slices.Compact(slices.Sorted(slices.Values(names)))
	if len(h.Secrets) > program.MaxSecrets {
		return &badValue{fmt.Sprintf("more than %d secrets", program.MaxSecrets), "put several keys into one secret"}
	}
	if !isList {
		return &badValue{"secrets is not a list of names", `use secrets = ["NAME"]`}
	}
	return nil
}
