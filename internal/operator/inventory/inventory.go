// SPDX-License-Identifier: Apache-2.0

package inventory

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/signedboot"
	"funlab.casa/omen/internal/util/lists"
)

// Inventory is a possibly incomplete description of a fleet, imported from a host list or from
// OpenBao.
type Inventory struct {
	Namespace string   // "" for the root namespace
	Servers   []string // addresses at which hosts reach OpenBao
	Hosts     []*Host  // sorted by name
	Warnings  []string // skipped data, and settings that the operator should review
	Skipped   int      // number of entries in the list that could not be used
}

// Host holds the imported settings of one host.
type Host struct {
	Name        string
	Address     string
	SSH         string // host:port; set only if the port is not 22
	SSHUser     string
	TPM         attest.TPMID
	EnforceBoot bool               // whether OpenBao pins the host's boot state
	SignedBoot  *signedboot.Status // nil unless the host has a signed boot policy
	Secrets     []string           // secrets that the host's policy allows it to read
	Quarantine  bool               // whether the host may quarantine other hosts
	LoginKey    *loginkey.Status   // nil if OpenBao has no record of a login key
	TTL         time.Duration

	Attest           bool   // whether Omen manages the host's Keylime agent
	Policy           string // runtime policy, or ""
	AttestPrograms   bool
	AttestationLimit time.Duration // zero without require_attestation

	PushAgent    bool   // whether the host has a Keylime push model agent
	AgentVersion string // Keylime agent version that the host reports

	// Names holds the certificate names, keyed by program name. Names whose program is unknown are
	// stored under the empty key.
	Names map[string][]string
}

// Defaults holds the values that the operator supplies for data that the source lacks.
type Defaults struct {
	Program string // program for names that have no known program
	Domain  string // domain to append to names without a dot
}

func (inv *Inventory) warnf(format string, args ...any) {
	inv.Warnings = append(inv.Warnings, fmt.Sprintf(format, args...))
}

// IncompleteHosts returns the hosts whose entries the operator has to complete, because a program
// or its names are unknown.
func (inv *Inventory) IncompleteHosts() []string {
	unfinished := []string{}
	for _, h := range inv.Hosts {
		for programName, names := range h.Names {
			if programName == "" || len(names) == 0 {
				unfinished = append(unfinished, h.Name)
			}
		}
	}
	return slices.Compact(unfinished)
}

// addNames adds names to one of the host's programs, skipping duplicates.
func (h *Host) addNames(programName string, names ...string) {
	if h.Names == nil {
		h.Names = map[string][]string{}
	}
	h.Names[programName] = lists.Union(h.Names[programName], names...)
}

// warnAboutSharedNames asks the operator to review names that belong to several hosts, because each
// of those hosts can present a certificate for them.
func (inv *Inventory) warnAboutSharedNames() {
	if shared := inv.sharedNames(); len(shared) > 0 {
		inv.warnf("several hosts have these names, so they are listed as shared: %s", strings.Join(shared, ", "))
	}
}

// sharedNames returns the sorted names that more than one host has, except for loopback names.
func (inv *Inventory) sharedNames() []string {
	owners := map[string]string{}
	shared := map[string]bool{}
	for _, h := range inv.Hosts {
		for _, names := range h.Names {
			for _, name := range names {
				if ownerName, ok := owners[name]; ok && ownerName != h.Name && !fleet.IsLoopback(name) {
					shared[name] = true
				}
				owners[name] = h.Name
			}
		}
	}
	return slices.Sorted(maps.Keys(shared))
}
