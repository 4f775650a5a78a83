// SPDX-License-Identifier: Apache-2.0

package inventory

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/program"
)

// usualTTL is what a fleet file need not say.
const usualTTL = 24 * time.Hour

// Text is the fleet file.
func (f *Found) Text() string {
	out := new(strings.Builder)
	fmt.Fprint(out, "#:schema file:///usr/share/omen/fleet.schema.json\n")
	if len(f.Open()) > 0 {
		fmt.Fprintf(out, "# To be finished are the lines with PROGRAM, which is one of %s,\n# or NAME, a DNS name of its certificate. Then take away their #.\n", strings.Join(program.Words(), ", "))
	}
	fmt.Fprint(out, "\n")
	setting(out, "server", f.Servers...)
	if shared := f.shared(); len(shared) > 0 {
		list(out, "shared", shared)
	}
	common := f.ttl()
	if common != usualTTL {
		fmt.Fprint(out, "\n[defaults]\n")
		setting(out, "ttl", fleet.Lifetime(common))
	}
	for _, h := range f.Hosts {
		fmt.Fprintf(out, "\n[host.%s]\n", h.Name)
		h.write(out, common)
	}
	return out.String()
}

// ttl returns the lifetime that all hosts have, or the usual one if they differ.
func (f *Found) ttl() time.Duration {
	if len(f.Hosts) == 0 || slices.ContainsFunc(f.Hosts, func(h *Host) bool { return h.TTL != f.Hosts[0].TTL }) {
		return usualTTL
	}
	return cmp.Or(f.Hosts[0].TTL, usualTTL)
}

func (h *Host) write(out *strings.Builder, common time.Duration) {
	for _, s := range [][2]string{{"address", h.Address}, {"ssh", h.SSH}, {"ssh_user", h.SSHUser}, {"tpm", string(h.TPM)}} {
		if s[1] != "" {
			setting(out, s[0], s[1])
		}
	}
	if h.Enforce {
		setting(out, "boot", "enforce")
	}
	if len(h.Secrets) > 0 {
		list(out, "secrets", h.Secrets)
	}
	if h.Quarantine {
		fmt.Fprint(out, "quarantine = true\n")
	}
	if h.PushAgent {
		fmt.Fprint(out, "push_agent = true\n")
	}
	if h.AgentVersion != "" {
		setting(out, "agent_version", h.AgentVersion)
	}
	if ttl := cmp.Or(h.TTL, usualTTL); ttl != common {
		setting(out, "ttl", fleet.Lifetime(ttl))
	}
	for _, word := range append(program.Words(), "") {
		names, there := h.Names[word]
		if !there {
			continue
		}
		if word == "" || len(names) == 0 {
			fmt.Fprint(out, "# ")
		}
		if len(names) == 0 {
			names = []string{"NAME"}
		}
		list(out, cmp.Or(word, "PROGRAM"), names)
	}
}

// setting writes one value, or a list of several.
func setting(out *strings.Builder, key string, values ...string) {
	if len(values) == 1 {
		fmt.Fprintf(out, "%s = %s\n", key, strconv.Quote(values[0]))
		return
	}
	list(out, key, values)
}

func list(out *strings.Builder, key string, values []string) {
	quoted := make([]string, len(values))
	for i, value := range values {
		quoted[i] = strconv.Quote(value)
	}
	fmt.Fprintf(out, "%s = [%s]\n", key, strings.Join(quoted, ", "))
}
