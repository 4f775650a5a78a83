// SPDX-License-Identifier: Apache-2.0

package inventory

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/lists"
)

// defaultTTL is the certificate lifetime that applies if a fleet file sets no ttl.
const defaultTTL = 24 * time.Hour

// FleetFile renders the inventory as a fleet file.
func (inv *Inventory) FleetFile() string {
	out := new(strings.Builder)
	fmt.Fprint(out, "#:schema file:///usr/share/omen/fleet.schema.json\n")
	if len(inv.IncompleteHosts()) > 0 {
		fmt.Fprintf(out, "# Replace PROGRAM and NAME below, then uncomment those lines.\n# NAME is a DNS name for the certificate. PROGRAM is one of these profiles:\n# %s\n", strings.Join(program.BuiltInNames(), ", "))
	}
	fmt.Fprint(out, "\n")
	writeSetting(out, "server", inv.Servers...)
	if inv.Namespace != "" {
		writeSetting(out, "namespace", inv.Namespace)
	}
	if shared := inv.sharedNames(); len(shared) > 0 {
		writeList(out, "shared", shared)
	}
	commonTTL := inv.commonTTL()
	if commonTTL != defaultTTL {
		fmt.Fprint(out, "\n[defaults]\n")
		writeSetting(out, "ttl", fleet.FormatLifetime(commonTTL))
	}
	for _, h := range inv.Hosts {
		fmt.Fprintf(out, "\n[host.%s]\n", h.Name)
		h.writeSettings(out, commonTTL)
	}
	return out.String()
}

// commonTTL returns the lifetime that all hosts share, or defaultTTL if their lifetimes differ.
func (inv *Inventory) commonTTL() time.Duration {
	if len(inv.Hosts) == 0 || slices.ContainsFunc(inv.Hosts, func(h *Host) bool { return h.TTL != inv.Hosts[0].TTL }) {
		return defaultTTL
	}
	return cmp.Or(inv.Hosts[0].TTL, defaultTTL)
}

func (h *Host) writeBootPolicy(out *strings.Builder) {
	if h.SignedBoot == nil {
		if h.EnforceBoot {
			writeSetting(out, "boot", "enforce")
		}
		return
	}
	writeSetting(out, "boot", "signed")
	if len(h.SignedBoot.Signers) > 0 {
		writeList(out, "boot_signers", h.SignedBoot.Signers)
	}
	if len(h.SignedBoot.Options) > 0 {
		writeList(out, "boot_options", h.SignedBoot.Options)
	}
}

func (h *Host) writeAttestation(out *strings.Builder) {
	if h.Policy != "" {
		writeSetting(out, "attest", h.Policy)
	} else if h.Attest {
		fmt.Fprint(out, "attest = true\n")
	}
	if h.AttestPrograms {
		fmt.Fprint(out, "attest_programs = true\n")
	}
	if h.AttestationLimit > 0 {
		writeSetting(out, "require_attestation", fleet.FormatLifetime(h.AttestationLimit))
	}
}

func (h *Host) writeSettings(out *strings.Builder, commonTTL time.Duration) {
	for _, s := range [][2]string{{"address", h.Address}, {"ssh", h.SSH}, {"ssh_user", h.SSHUser}, {"tpm", string(h.TPM)}} {
		if s[1] != "" {
			writeSetting(out, s[0], s[1])
		}
	}
	h.writeBootPolicy(out)
	h.writeAttestation(out)
	if h.LoginKey.OperatorKey() != "" {
		fmt.Fprint(out, "login_key = true\n")
	}
	if h.LoginKey.IsOff() {
		fmt.Fprint(out, "login_key = false\n")
	}
	if len(h.Secrets) > 0 {
		writeList(out, "secrets", h.Secrets)
	}
	if h.Quarantine {
		fmt.Fprint(out, "auto_quarantine = true\n")
	}
	if h.PushAgent {
		fmt.Fprint(out, "push_agent = true\n")
	}
	if h.AgentVersion != "" {
		writeSetting(out, "agent_version", h.AgentVersion)
	}
	if ttl := cmp.Or(h.TTL, defaultTTL); ttl != commonTTL {
		writeSetting(out, "ttl", fleet.FormatLifetime(ttl))
	}
	for _, programName := range append(program.SortNames(lists.Subtract(slices.Collect(maps.Keys(h.Names)), "")), "") {
		names, ok := h.Names[programName]
		if !ok {
			continue
		}
		if programName == "" || len(names) == 0 {
			fmt.Fprint(out, "# ")
		}
		if len(names) == 0 {
			names = []string{"NAME"}
		}
		writeList(out, cmp.Or(programName, "PROGRAM"), names)
	}
}

// writeSetting writes a key with a string value, or with a list if there is not exactly one value.
func writeSetting(out *strings.Builder, key string, values ...string) {
	if len(values) == 1 {
		fmt.Fprintf(out, "%s = %s\n", key, strconv.Quote(values[0]))
		return
	}
	writeList(out, key, values)
}

func writeList(out *strings.Builder, key string, values []string) {
	quoted := make([]string, len(values))
	for i, value := range values {
		quoted[i] = strconv.Quote(value)
	}
	fmt.Fprintf(out, "%s = [%s]\n", key, strings.Join(quoted, ", "))
}
