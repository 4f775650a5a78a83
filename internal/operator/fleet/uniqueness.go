// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/loginkey"
)

// checkUniqueness rejects conflicts between hosts: two hosts with the same TPM, login key, previous name or
// certificate name. Certificate names are compared by key usage rather than by program, because a
// host could use a server certificate for apache to impersonate another host's nginx.
func (p *parser) checkUniqueness() {
	p.checkLoginKeysDiffer()
	tpmOwners := map[attest.TPMID]string{}
	claimOwners := map[Claim]string{}
	previousNames := map[string]bool{}
	for _, h := range p.fleet.Hosts {
		if p.hasGivenUp() {
			return
		}
		if p.fleet.Find(h.Name) != h {
			p.Add(h.LineOf(""), "a host's name is the first label of its DNS name. Give one of them another name, and set its address", "two hosts have the name %s", h.Name)
		}
		if h.PreviousName != "" && (previousNames[h.PreviousName] || p.fleet.Find(h.PreviousName) != nil) {
			p.Add(h.LineOf("was"), `rename one host at a time, and remove its "was" key afterwards`, "%s is the current or previous name of another host", h.PreviousName)
		}
		previousNames[h.PreviousName] = true
		if ownerName, taken := tpmOwners[h.TPM]; taken && h.TPM != "" {
			p.Add(h.LineOf("tpm"), `run "omen-agent identity" on each machine to check its TPM ID`, "host %s has the same TPM as host %s", h.Name, ownerName)
		}
		tpmOwners[h.TPM] = h.Name
		for _, c := range h.Certificates() {
			for _, claim := range Claims(c.Usages(), c.Names) {
				if p.fleet.IsShared(claim.Name) {
					continue
				}
				if ownerName, taken := claimOwners[claim]; taken && ownerName != h.Name {
					p.Add(h.LineOf(c.Program), "remove it from one of the hosts, or list it in \"shared\" at the top of the file",
						"%s: %s already belongs to host %s", c.Program, claim.Name, ownerName)
				}
				claimOwners[claim] = h.Name
			}
		}
	}
}

func (p *parser) checkLoginKeysDiffer() {
	owners := map[loginkey.Public]string{}
	for _, h := range p.fleet.Hosts {
		if owner, taken := owners[h.LoginKeyValue]; taken && h.LoginKeyValue != "" {
			p.Add(h.LineOf("login_key"), `run "omen-agent identity --login-key" on each host, and put each value into the table of its host`, "host %s has the same login key as host %s", h.Name, owner)
		}
		owners[h.LoginKeyValue] = h.Name
	}
}

// IsShared reports whether several hosts may have name in their certificates.
func (f *Fleet) IsShared(name string) bool {
	_, isListed := slices.BinarySearch(f.Shared, name)
	return isListed || IsLoopback(name)
}

// Claim is a DNS name or IP address combined with one key usage (server or client). A claim belongs
// to a single host unless the name is shared.
type Claim struct{ Usage, Name string }

// Claims returns a claim for every combination of usage and name.
func Claims(usages, names []string) (claims []Claim) {
	for _, name := range names {
		for _, usage := range usages {
			claims = append(claims, Claim{usage, strings.ToLower(name)})
		}
	}
	return claims
}
