// SPDX-License-Identifier: Apache-2.0

package signedboot

import "slices"

// currentVersion is the version of new facts and records. A record of version 0 comes from an older
// plugin, which did not note whether a boot entry names an initrd. The versions judge three boots differently:
//
//	Boot                                                       Version 0   Version 1
//	A boot entry adds an initrd to a UKI                       accepted    refused
//	A UKI's first add-on has only options that may change      refused     accepted
//	GRUB's chainloader command names another file              refused     accepted
//
// Applying version 1 to an old record could lock out a host that has always had such an initrd. The record
// therefore keeps version 0 until an operator accepts a boot.
const currentVersion = 1

// CanUpgradeRecord reports whether accepting the boot gives a record the current version. The facts must
// show whether the boot entry names an initrd. Facts of version 0 show that only if they have no command
// line, because only a command line can name an initrd.
func (f *Facts) CanUpgradeRecord() bool {
	return f.Version >= currentVersion || len(f.CommandLines) == 0
}

// IsOutdatedFor reports whether the operator should accept the boot to upgrade the record. That is so if the
// record has version 0, and the host boots in a way that the two versions can judge differently.
func (r Recorded) IsOutdatedFor(f *Facts) bool {
	if r.Version >= currentVersion {
		return false
	}
	if f.Problem != "" {
		return false // such a boot cannot be accepted
	}
	mayBootUKI := !f.GRUBKernel
	usesChainloader := slices.ContainsFunc(f.OtherSteps, chainloaderFile.MatchString)
	return mayBootUKI || usesChainloader
}

// acceptsEmptyLine reports whether a command line that has only options which may change counts as no
// command line, as for an add-on to a UKI. That is safe only if an added initrd would be noticed. Version 0
// does not notice an initrd, and GRUB can give any initrd to a kernel that it loads itself.
func (r Recorded) acceptsEmptyLine(f *Facts) bool {
	noticesAddedInitrd := r.Version >= currentVersion && !f.GRUBKernel
	return r.WithoutCommandLine && noticesAddedInitrd
}

// acceptsStep reports whether the record allows a step of the boot loader.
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
