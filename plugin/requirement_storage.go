// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/shared/keylimestate"
)

// saveRequirement stores a requirement in the host's record. Without such a record, it stores the requirement
// under the name, so that the host has it from its first login.
func saveRequirement(ctx context.Context, s logical.Storage, name string, wanted keylimestate.Requirement) error {
	h, err := load[host](ctx, s, hostPrefix+name)
	if err != nil {
		return err
	}
	if h == nil {
		return save(ctx, s, keylimeUnenrolledPrefix+name, wanted)
	}
	if err := h.require(ctx, s, name, wanted); err != nil {
		return err
	}
	return save(ctx, s, hostPrefix+name, h)
}

// require sets the requirement in h, which the caller must store. It also creates the host's Keylime
// record, because polls start a lapse only for a host that has such a record.
func (h *host) require(ctx context.Context, s logical.Storage, name string, wanted keylimestate.Requirement) error {
	if h.RequireAttestation == nil {
		h.RequireAttestation = new(attestationRequirement)
	}
	h.RequireAttestation.Requirement = wanted
	return editKeylimeRecord(ctx, s, name, func(*keylimestate.Record) {})
}

// saveNewHost stores the first record under a name, with any requirement that was stored for that name.
func saveNewHost(ctx context.Context, s logical.Storage, name string, h host) error {
	wanted, err := load[keylimestate.Requirement](ctx, s, keylimeUnenrolledPrefix+name)
	if err != nil {
		return err
	}
	if wanted == nil {
		return save(ctx, s, hostPrefix+name, &h)
	}
	if err := h.require(ctx, s, name, *wanted); err != nil {
		return err
	}
	if err := save(ctx, s, hostPrefix+name, &h); err != nil {
		return err
	}
	return s.Delete(ctx, keylimeUnenrolledPrefix+name)
}

func removeRequirement(ctx context.Context, s logical.Storage, name string) error {
	h, err := load[host](ctx, s, hostPrefix+name)
	if err != nil {
		return err
	}
	if h == nil {
		return s.Delete(ctx, keylimeUnenrolledPrefix+name)
	}
	h.RequireAttestation = nil
	return save(ctx, s, hostPrefix+name, h)
}

// listUnenrolledRequirements returns the requirements of names that have no host yet.
func listUnenrolledRequirements(ctx context.Context, rd recordReader) (map[string]keylimestate.Requirement, error) {
	const maxListed = 1000
	names, err := rd.storage.ListPage(ctx, keylimeUnenrolledPrefix, "", maxListed)
	if err != nil {
		return nil, err
	}
	requirements := map[string]keylimestate.Requirement{}
	for _, name := range names {
		wanted, err := get[keylimestate.Requirement](ctx, rd, keylimeUnenrolledPrefix+name)
		if err != nil {
			return nil, err
		}
		if wanted != nil {
			requirements[name] = *wanted
		}
	}
	return requirements, nil
}
