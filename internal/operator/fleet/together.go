// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"slices"

	"funlab.casa/omen/attest"
)

// together judges what no host is wrong in by itself: two with one TPM, or with one name.
// A name counts by usage: a host that may serve it for apache can show it as nginx.
func (r *reader) together() {
	tpms, owners := map[attest.TPMID]string{}, map[Claim]string{}
	heirs := map[string]bool{}
	for _, h := range r.fleet.Hosts {
		if h.Was != "" && (heirs[h.Was] || r.fleet.Find(h.Was) != nil) {
			r.add(h.line("was"), "a name can be given up once: rename one host at a time, and remove was afterwards", "%s is the name of another host, or was that", h.Was)
		}
		heirs[h.Was] = true
		if other, taken := tpms[h.TPM]; taken && h.TPM != "" {
			r.add(h.line("tpm"), "check each machine: omen-agent identity", "host %s has the same TPM as host %s", h.Name, other)
		}
		tpms[h.TPM] = h.Name
		for _, c := range h.Certificates() {
			for _, one := range Claims(c.Usages(), c.Names) {
				if r.fleet.Common(one.Name) {
					continue
				}
				if other, taken := owners[one]; taken && other != h.Name {
					r.add(h.line(c.Program), "remove it from one of them, or list it in \"shared\" at the top of the file",
						"%s: %s already belongs to host %s", c.Program, one.Name, other)
				}
				owners[one] = h.Name
			}
		}
	}
}

// Common reports whether several hosts may have the name.
func (f *Fleet) Common(name string) bool { return Everywhere(name) || slices.Contains(f.Shared, name) }
