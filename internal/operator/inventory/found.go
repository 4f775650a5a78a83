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
)

// Found is a fleet as far as a list or OpenBao describes it.
type Found struct {
	Servers []string // addresses of OpenBao
	Hosts   []*Host  // by name
	Remarks []string // what was left out, or is to be looked at
	LeftOut int      // how many parts of a list could not be used
}

// Host is a machine that was found.
type Host struct {
	Name       string
	Address    string
	SSH        string // [user@]host:port, where it is neither root's nor port 22
	SSHUser    string
	TPM        attest.TPMID
	Enforce    bool     // it is held to what it boots
	Secrets    []string // that its policy lets it read
	Quarantine bool     // its policy lets it quarantine others
	TTL        time.Duration

	PushAgent    bool   // it reports Keylime's push model agent
	AgentVersion string // of its Keylime agent, as it reports it

	// Names are the certificates' names, by the word of their program. Those without
	// a known program are at "".
	Names map[string][]string
}

// Wish is what an operator says where a list does not.
type Wish struct {
	Program string // that shows names of which nothing says the program
	Domain  string // of hosts that are listed by one label
}

func (inv *Found) warnf(format string, args ...any) {
	inv.Remarks = append(inv.Remarks, fmt.Sprintf(format, args...))
}

// Open returns the hosts that the operator has to finish in the file.
func (inv *Found) Open() []string {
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

// addNames gives the host names for a program, each once.
func (h *Host) addNames(programName string, names ...string) {
	if h.Names == nil {
		h.Names = map[string][]string{}
	}
	h.Names[programName] = fleet.Union(h.Names[programName], names...)
}

// warnAboutSharedNames has a person look at names of several hosts: each can show them.
func (inv *Found) warnAboutSharedNames() {
	if shared := inv.sharedNames(); len(shared) > 0 {
		inv.warnf("several hosts have these names, so they are listed as shared: %s", strings.Join(shared, ", "))
	}
}

// sharedNames are names that several hosts have.
func (inv *Found) sharedNames() []string {
	owners, shared := map[string]string{}, map[string]bool{}
	for _, h := range inv.Hosts {
		for _, names := range h.Names {
			for _, name := range names {
				if ownerName, ok := owners[name]; ok && ownerName != h.Name && !fleet.Everywhere(name) {
					shared[name] = true
				}
				owners[name] = h.Name
			}
		}
	}
	return slices.Sorted(maps.Keys(shared))
}
