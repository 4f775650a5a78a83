// SPDX-License-Identifier: Apache-2.0

package install

import (
	"path"

	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/util/safefs"
)

// In omen-agent v0.1, the path of a certificate set was a symlink into the store. The first renewal
// by a later version copies the same files into a live directory, which replaces that symlink.

// migrateLiveDir replaces the symlink of the v0.1 layout. Programs that open the files by path see
// no difference. A program that holds the old directory open, such as a container, has to be
// restarted.
func migrateLiveDir(hs *hostState) error {
	if !hs.legacyLayout {
		return nil
	}
	set := hs.config.Set
	tempName := hs.location().TempLinkName()
	hs.config.Log.Info("moving the certificates into a regular directory; omen-agent v0.1 cannot renew them there", "path", set.Folder, "folder", set.liveDir())
	if set.usesSymlink() {
		if err := createLiveDir(hs, set.liveDir()); err != nil {
			return err
		}
		if err := retargetLink(hs.parent, set.base(), set.liveDir()); err != nil {
			return err
		}
		return hs.parent.Sync()
	}
	if err := createLiveDir(hs, path.Join(set.parent(), tempName)); err != nil {
		return err
	}
	if err := replaceLinkWithDir(hs.parent, tempName, set.base()); err != nil {
		return err
	}
	return hs.parent.Sync()
}

// replaceLinkWithDir replaces a symlink with a directory. It does so atomically if the file system
// supports RENAME_EXCHANGE.
func replaceLinkWithDir(parent *safefs.Dir, dir, link string) error {
	err := parent.Exchange(dir, link)
	if err == nil {
		return parent.Remove(dir) // after the exchange, dir is the name of the old symlink
	}
	if !safefs.IsExchangeUnsupported(err) {
		return err
	}
	if err := parent.Remove(link); err != nil {
		return err
	}
	return parent.Rename(dir, link)
}

// migrateLinks retargets the symlinks to CA bundles from the store to the live directory. It also
// completes an interrupted migration.
func migrateLinks(hs *hostState) error {
	original := copyOriginal(hs)
	changed := false
	for i, link := range original.Outputs {
		if path.Dir(link.Target) != hs.config.legacyTarget() {
			continue
		}
		link.Target = path.Join(hs.config.Set.liveDir(), path.Base(link.Target))
		exists, err := withManagedLink(hs.config, link, func(dir *safefs.Dir, name string) error { return retargetLink(dir, name, link.Target) })
		if !exists {
			continue // the symlink was removed, or replaced by something unmanaged
		}
		if err != nil {
			return err
		}
		original.Outputs[i] = link
		changed = true
	}
	if !changed {
		return nil
	}
	return hs.setOriginal(original)
}

// retargetLink atomically changes the target of a symlink, by renaming a new symlink over it.
func retargetLink(dir *safefs.Dir, name, target string) error {
	tempName := "." + name + ".omen"
	if err := dir.Remove(tempName); err != nil {
		return err
	}
	if err := dir.Symlink(target, tempName); err != nil {
		return err
	}
	return dir.Rename(tempName, name)
}

// inferOriginal reconstructs the [record.Original], which the earliest versions of omen-agent did
// not write. Those versions always stored the original files as generation 0.
func inferOriginal(hs *hostState) (*record.Original, error) {
	original := &record.Original{Version: record.OriginalVersion}
	snap, err := hs.loadGeneration(0)
	if snap.exists() {
		original.Folder = record.DescribeDir(0, safefs.Info{Mode: 0o755}, snap.files)
	}
	return original, err
}
