// SPDX-License-Identifier: Apache-2.0

package generation

import (
	"time"

	"funlab.casa/omen/install/internal/livedir"
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/internal/util/safefs"
)

// Told is the former name of [DropInRecord].
//
// Deprecated: Use DropInRecord.
type Told = DropInRecord

// Again is the former name of [DropInRecord.DropIn].
//
// Deprecated: Use DropIn.
func (r DropInRecord) Again() (keylime.DropIn, bool) {
	return r.DropIn()
}

// Harm is the former name of [DamageKind].
//
// Deprecated: Use DamageKind.
type Harm = DamageKind

// Reowned is the former name of [OwnershipChanged].
//
// Deprecated: Use OwnershipChanged.
const Reowned = OwnershipChanged

// PlainLost is the former name of [KeyMismatch].
//
// Deprecated: Use KeyMismatch.
const PlainLost = KeyMismatch

// Spoils is the former name of [Damage.Invalidates].
//
// Deprecated: Use Invalidates.
func (d Damage) Spoils(certificate string) bool {
	return d.Invalidates(certificate)
}

// InMemory is the former name of [CheckTmpfs].
//
// Deprecated: Use CheckTmpfs.
func InMemory(root string) error {
	return CheckTmpfs(root)
}

// RunFolder is the former name of [OpenRunDir].
//
// Deprecated: Use OpenRunDir.
func RunFolder(root, set string) (*safefs.Dir, error) {
	return OpenRunDir(root, set)
}

// ReadPlain is the former name of [ReadRegularFiles].
//
// Deprecated: Use ReadRegularFiles.
func ReadPlain(dir *safefs.Dir) ([]safefs.File, error) {
	return ReadRegularFiles(dir)
}

// Written is the former name of [Store.WriteTime].
//
// Deprecated: Use WriteTime.
func (s Store) Written(number int, name string) (time.Time, error) {
	return s.WriteTime(number, name)
}

// Switched is the former name of [Store.SwitchTime].
//
// Deprecated: Use SwitchTime.
func (s Store) Switched() (time.Time, error) {
	return s.SwitchTime()
}

// Remember is the former name of [Store.SaveACLs].
//
// Deprecated: Use SaveACLs.
func (s Store) Remember(names []string) error {
	return s.SaveACLs(names)
}

// Remembers is the former name of [Store.ACLsSaved].
//
// Deprecated: Use ACLsSaved.
func (s Store) Remembers(names []string) (bool, error) {
	return s.ACLsSaved(names)
}

// Admit is the former name of [Store.ApplyACLs].
//
// Deprecated: Use ApplyACLs.
func (s Store) Admit(number int) error {
	return s.ApplyACLs(number)
}

// Access is the former name of [Store.SavedACLs].
//
// Deprecated: Use SavedACLs.
func (s Store) Access() map[string]livedir.ACL {
	return s.SavedACLs()
}

// RemoveRun is the former name of [Store.RemoveRunDir].
//
// Deprecated: Use RemoveRunDir.
func (s Store) RemoveRun() error {
	return s.RemoveRunDir()
}
