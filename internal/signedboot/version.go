// SPDX-License-Identifier: Apache-2.0

package signedboot

import "slices"

// currentVersion is the version of new facts and records. A record of version 0 does not show whether
// its boots had initrdStep, so it keeps its own comparison until an operator accepts a boot.
const currentVersion = 1

// CanUpgradeRecord reports whether accepting the boot gives a record the current version. Older facts
// suffice if they have no command line, because only a command line can name an initrd.
func (f *Facts) CanUpgradeRecord() bool {
	return f.Version >= currentVersion || len(f.CommandLines) == 0
}

// IsOutdatedFor reports whether the record has version 0, and whether that matters for such a boot.
func (r Recorded) IsOutdatedFor(f *Facts) bool {
	matters := !f.GRUBKernel || slices.ContainsFunc(f.OtherSteps, chainloaderFile.MatchString)
	return r.Version < currentVersion && f.Problem == "" && matters
}

// acceptsEmptyLine reports whether a command line that has only options which may change counts as no
// command line, as for an add-on to a UKI. That is safe only if an added initrd would be noticed.
func (r Recorded) acceptsEmptyLine(f *Facts) bool {
	return r.WithoutCommandLine && r.Version >= currentVersion && !f.GRUBKernel
}

func (r Recorded) acceptsStep(step string) bool {
	if r.Version < currentVersion {
		return step == initrdStep || slices.Contains(r.OtherSteps, step)
	}
	return slices.ContainsFunc(r.OtherSteps, func(other string) bool { return withoutFileName(other) == withoutFileName(step) })
}

// withoutFileName removes the name of a chain-loaded file, which contains the version of a UKI.
func withoutFileName(step string) string {
	return chainloaderFile.ReplaceAllString(step, "chainloader /$1")
}
