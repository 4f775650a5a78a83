// SPDX-License-Identifier: Apache-2.0

package main

import (
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/operator/tenanthost"
	"funlab.casa/omen/internal/util/termsafe"
)

// saveChecksums keeps the checksums of the .deb files, for hosts that get attest_programs now or later. Without
// them, "omen status" names the package, so a failure is only a note.
func (s *session) saveChecksums(file *fleet.Fleet, packages []*remote.Package) {
	if tenanthost.Find(file) == nil {
		return
	}
	for _, p := range packages {
		if !p.IsDeb() || p.Version == "" {
			continue
		}
		if err := tenanthost.DefaultChecksumStore().SavePackage(s.ctx, p.File, p.Version); err != nil {
			termsafe.Fprintf(s.stderr, "note: cannot save the checksums of %s for hosts with attest_programs: %s\n", p.File, err)
		}
	}
}

// listChecksums returns the value of [planner.Options.SavedChecksums].
func listChecksums(file *fleet.Fleet) ([]planner.SavedChecksums, error) {
	if !file.AttestsPrograms() {
		return nil, nil
	}
	return tenanthost.DefaultChecksumStore().List()
}
