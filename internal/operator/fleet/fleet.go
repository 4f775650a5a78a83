// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"cmp"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/program"
)

// Fleet is what a fleet file says.
type Fleet struct {
	File    string   // as errors name it
	Servers []string // addresses of OpenBao
	Shared  []string // names that several hosts may have
	Hosts   []*Host  // by name

	serverValue value
}

// Host is one machine, with what its group and the defaults say.
type Host struct {
	Name       string
	Was        string       // the name that it had; "" if the file has none
	Address    string       // name or address in the network; "" where the file has none
	SSH        Target       // where the operator reaches it
	TPM        attest.TPMID // "" where ssh, or a person, says which it is
	Boot       Boot
	TTL        time.Duration // of its certificates
	Programs   []Program     // in the order of program.Sorted
	Secrets    []string      // sorted
	Trust      Switch        // the fleet's roots are in the system's trust store
	AnyName    bool          // even those without name limits
	Quarantine Switch        // it quarantines the hosts that Keylime fails

	// Uncertified admits TPM without an EK certificate. It is only set together with TPM.
	Uncertified bool

	// The Keylime agent's settings. They are zero for a host that has no Keylime agent.
	Push         bool   // the host runs the push model agent
	Attest       Switch // Omen configures the agent and adds it to the verifier
	Policy       string // name of a runtime policy in the verifier; "" means TPM quotes only
	AgentVersion string // of a pull agent that no package owns

	keylimeSettings map[string]string // of its join command, by key
	values          map[string]value  // of its keys
}

// Program is one that the host runs.
type Program struct {
	program.Program
	Names []string // DNS names and literal addresses, in the file's order
}

// Boot says what becomes of a host that boots something else than before.
type Boot string

// What a file can say of a boot.
const (
	BootUnsaid  Boot = ""        // what OpenBao has stays
	BootWatch   Boot = "watch"   // it is recorded, and the host may log in
	BootEnforce Boot = "enforce" // the host is refused
)

// Switch is a setting that a file may leave out.
type Switch int

// What a file can say of a [Switch].
const (
	Unsaid Switch = iota // what the host has stays, unless it is pruned
	On
	Off
)

// Target is where ssh reaches a host.
type Target struct {
	User string
	Host string // name, alias of ssh's configuration, or address
	Port int    // 0: ssh knows

	UserNamed bool // by the fleet file; otherwise ssh's configuration may replace root
}

// String is the target as the fleet file has it: user@host:port.
func (t Target) String() string {
	switch {
	case t.Port != 0:
		return t.User + "@" + net.JoinHostPort(t.Host, strconv.Itoa(t.Port))
	case strings.Contains(t.Host, ":"):
		return t.User + "@[" + t.Host + "]"
	default:
		return t.User + "@" + t.Host
	}
}

// Find returns the host of that name, or nil.
func (f *Fleet) Find(name string) *Host {
	if i, found := slices.BinarySearchFunc(f.Hosts, name, func(h *Host, name string) int { return cmp.Compare(h.Name, name) }); found {
		return f.Hosts[i]
	}
	return nil
}

// Words returns the words of the line by which the host joins.
func (h *Host) Words() []string { return append(h.ProgramWords(), program.WordsOf(h.extras())...) }

// ProgramWords returns those words that are programs.
func (h *Host) ProgramWords() []string {
	names := make([]string, len(h.Programs))
	for i, p := range h.Programs {
		names[i] = p.Word
	}
	return names
}

// lineOf is where a key of the host stands, or the host.
func (h *Host) lineOf(key string) int {
	if v, ok := h.values[key]; ok {
		return v.line()
	}
	return h.values[""].line()
}
