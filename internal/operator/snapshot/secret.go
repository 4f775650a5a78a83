// SPDX-License-Identifier: Apache-2.0

package snapshot

import (
	"maps"
	"slices"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/lists"
)

// readWantedSecrets checks whether the secrets of the hosts have a value. A shared value serves every host,
// so the section omits the hosts' own paths for such a secret.
func (r *reader) readWantedSecrets() {
	var own, shared []string // own[i] and shared[i] are the paths of one secret of one host
	for _, h := range lists.Filter(r.Hosts, (*Host).CanRenew) {
		for _, name := range h.WantedSecrets(r.file) {
			own = append(own, fleet.HostSecretPath(h.Name, name))
			shared = append(shared, fleet.SharedSecretPath(name))
		}
	}
	if len(own) == 0 {
		return
	}
	r.readSecrets(shared)
	if !r.mayHaveSecrets() {
		return
	}
	needed := []string{own[0]} // one path shows whether the token may read the hosts' own paths
	for i, path := range own {
		if !r.Secrets.Value[shared[i]].HasValue {
			needed = append(needed, path)
		}
	}
	ownStates := r.secretStates(needed)
	maps.Copy(r.Secrets.Value, ownStates.Value)
	if r.Secrets.Err != nil || ownStates.Err != nil {
		// In a section with an error, an omitted path counts as unreadable.
		r.Secrets = r.secretStates(slices.Concat(own, shared))
	}
}

// readSecrets checks the mount kv/, and which of the paths have a value.
func (r *reader) readSecrets(paths []string) {
	r.KV = r.bao.KV()
	if r.mayHaveSecrets() {
		r.Secrets = r.secretStates(paths)
	}
}

func (r *reader) mayHaveSecrets() bool {
	return r.KV != openbao.KVMissing && r.KV != openbao.KVVersion1
}

// secretStates never reads the values. The section keeps the readable paths even if it has an error, and
// that error is a denial only if nothing else has failed.
func (r *reader) secretStates(paths []string) Section[map[string]openbao.SecretState] {
	paths = slices.Compact(slices.Sorted(slices.Values(paths)))
	sections := openbao.ParallelMap(paths, func(path string) Section[openbao.SecretState] {
		return readSection(r.bao, func(bao *openbao.Client) openbao.SecretState { return bao.SecretState(path) })
	})
	states := Section[map[string]openbao.SecretState]{Value: map[string]openbao.SecretState{}}
	for i, section := range sections {
		switch {
		case section.Err == nil:
			states.Value[paths[i]] = section.Value
		case states.Err == nil || !openbao.IsDenied(section.Err):
			states.Err = section.Err
		}
	}
	return states
}
