// SPDX-License-Identifier: Apache-2.0

package livedir

import "funlab.casa/omen/internal/util/safefs"

// Give is the former name of [ACL.Apply].
//
// Deprecated: Use Apply.
func (a ACL) Give(dir *safefs.Dir, name string, mode uint32) error {
	return a.Apply(dir, name, mode)
}

// Without is the former name of [ACL.BaseMode].
//
// Deprecated: Use BaseMode.
func (a ACL) Without(mode uint32) uint32 {
	return a.BaseMode(mode)
}

// Turn is the former name of [Dir.Switch].
//
// Deprecated: Use Switch.
func (d *Dir) Turn(files []File, gone []string) error {
	return d.Switch(files, gone)
}

// Back is the former name of [Dir.Rollback].
//
// Deprecated: Use Rollback.
func (d *Dir) Back() error {
	return d.Rollback()
}

// Mend is the former name of [Dir.FixOwnership].
//
// Deprecated: Use FixOwnership.
func (d *Dir) Mend(want File) error {
	return d.FixOwnership(want)
}

// Found is the former name of [Dir.ReadExisting].
//
// Deprecated: Use ReadExisting.
func (d *Dir) Found(names []string, limit int64) ([]safefs.File, error) {
	return d.ReadExisting(names, limit)
}

// Leads is the former name of [Dir.LinksInto].
//
// Deprecated: Use LinksInto.
func (d *Dir) Leads(name, dir string) bool {
	return d.LinksInto(name, dir)
}

// Holds is the former name of [Dir.Matches].
//
// Deprecated: Use Matches.
func (d *Dir) Holds(files []File, gone []string) bool {
	return d.Matches(files, gone)
}

// Differs is the former name of [Dir.Compare].
//
// Deprecated: Use Compare.
func (d *Dir) Differs(want File) Difference {
	return d.Compare(want)
}

// Self is the former name of [Dir.Stat].
//
// Deprecated: Use Stat.
func (d *Dir) Self() (safefs.Info, error) {
	return d.Stat()
}

// Own is the former name of [Dir.SetOwnership].
//
// Deprecated: Use SetOwnership.
func (d *Dir) Own(mode uint32, uid, gid int) error {
	return d.SetOwnership(mode, uid, gid)
}

// LabelLike is the former name of [Dir.CopyLabelTo].
//
// Deprecated: Use CopyLabelTo.
func (d *Dir) LabelLike(other *safefs.Dir) error {
	return d.CopyLabelTo(other)
}
