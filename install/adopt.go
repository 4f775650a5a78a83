// SPDX-License-Identifier: Apache-2.0

package install

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"funlab.casa/omen/install/fileset"
	"funlab.casa/omen/install/generation"
	"funlab.casa/omen/install/internal/dirlink"
	"funlab.casa/omen/install/internal/livedir"
	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// The original files are stored as a generation of their own, which a rollback or an uninstallation
// puts back. Keylime's folder is adopted as a whole. In the folder of another program only the files
// that ours will replace are adopted; the others are never touched.

// originalFiles is a folder that is to be adopted.
type originalFiles struct {
	files     []safefs.File
	dirRecord *record.Folder // its generation is record.None until it is stored
}

// readOriginalDir reads Keylime's folder and judges it. It changes nothing.
func readOriginalDir(hs *hostState) (*originalFiles, error) {
	dir, err := hs.parent.Sub(hs.config.Set.base())
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	files, err := generation.ReadPlain(dir)
	if err != nil {
		return nil, errhint.Errorf(hs.setPath().TidyHint(), "%s %w: %w", hs.config.Set.Folder, ErrNotAdoptable, err)
	}
	info, err := dir.Self()
	if err != nil {
		return nil, err
	}
	original := &originalFiles{files: files, dirRecord: record.Describe(record.None, info, files)}
	for i := range files {
		if err := validateOriginalFile(hs, &files[i]); err != nil {
			return nil, errhint.Errorf(hs.setPath().TidyHint(), "%s/%s %w: %w", hs.config.Set.Folder, files[i].Name, ErrNotAdoptable, err)
		}
	}
	return original, original.mergeStoredFiles(hs)
}

// validateOriginalFile accepts a file of root or of a service's user, if its certificates parse. It tightens
// the mode of the copy: only the owner may write it, and others may not read a key.
func validateOriginalFile(hs *hostState, file *safefs.File) error {
	ownedByService := slices.ContainsFunc(hs.members, func(m *member) bool { return m.owner.user.UID == file.UID })
	switch keylimeOwnerAccount, err := keylimeAccount(hs.config); {
	case strings.HasSuffix(file.Name, fileset.SealedSuffix) || strings.HasSuffix(file.Name, fileset.FormsSuffix):
		return errors.New("files with this ending are reserved for omen-agent") // their keys would move to the tmpfs
	case err != nil:
		return err
	case file.UID != 0 && file.UID != keylimeOwnerAccount.UID && !ownedByService:
		return fmt.Errorf("it belongs to user %d", file.UID)
	case len(file.Content) == 0:
		return errors.New("it is empty")
	}
	file.Mode &= 0o755
	for block, rest := pem.Decode(file.Content); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "CERTIFICATE" {
			file.Mode &= 0o750
		} else if _, err := x509.ParseCertificate(block.Bytes); err != nil {
			return err
		}
	}
	return nil
}

// mergeStoredFiles adds the files that an interrupted adoption has already taken out of the folder.
func (o *originalFiles) mergeStoredFiles(hs *hostState) error {
	number := hs.original.ByHand()
	if number == record.None {
		return nil
	}
	if _, damage, err := hs.store.Inspect(number); err != nil || len(damage) > 0 {
		return safefs.IgnoreAbsent(err)
	}
	interrupted := hs.current.number == number
	stored, err := hs.store.Read(number)
	if err != nil || !interrupted && len(stored) != len(o.files) {
		return err // the folder was made anew
	}
	if fileset.HasAll(stored, o.files) {
		o.files, o.dirRecord = stored, hs.original.Folder
		return nil
	}
	for _, file := range stored {
		if _, ok := fileset.Find(o.files, file.Name); !ok && interrupted {
			o.files = append(o.files, file)
			file = hs.original.Folder.AsFound(file)
			o.dirRecord.Files = append(o.dirRecord.Files, record.FolderFile{Name: file.Name, Mode: file.Mode, UID: file.UID, GID: file.GID})
		}
	}
	return nil
}

// adoptKeylimeDir moves Keylime's original files into the real folder, and leaves a symlink at their path.
func adoptKeylimeDir(hs *hostState, original *originalFiles) error {
	recorded, current := hs.original, hs.current
	if err := storeOriginal(hs, *original.dirRecord, original.files); err != nil {
		return err
	}
	if err := createLiveDir(hs, hs.config.Set.liveDir()); err != nil {
		return err
	}
	takeOverErr := hs.setPath().TakeOver(original.files)
	if takeOverErr == nil {
		return nil
	}
	err := hs.setPath().Mend(original.files, original.dirRecord)
	if state, stateErr := hs.setPath().State(); err == nil && stateErr == nil && state == dirlink.Filled { // the folder is whole again
		err = undoAdoption(hs, current, recorded)
	}
	return errors.Join(takeOverErr, err)
}

// undoAdoption restores the current generation and the record from before an adoption, and then
// removes the real directory. The adopted generation must stay on record as long as it is current.
func undoAdoption(hs *hostState, current snapshot, recorded *record.Found) error {
	if err := hs.setBaseline(current); err != nil {
		return err
	}
	if err := hs.setOriginal(recorded); err != nil {
		return err
	}
	if err := emptyLiveDir(hs); err != nil {
		return err
	}
	return removeLiveDir(hs.config)
}

// adoptFiles stores the files that the first installation replaces. A later installation refuses to
// replace a file that is not ours.
func adoptFiles(hs *hostState, c *change) error {
	if !hs.current.exists() && hs.original.ByHand() != record.None { // an interrupted installation has stored them
		if err := storeOriginal(hs, *hs.original.Folder, nil); err != nil {
			return err
		}
	}
	set := hs.config.Set
	names := slices.DeleteFunc(hs.current.obsoleteNames(c.next), func(name string) bool {
		return c.liveDir.Leads(name, path.Join(DefaultRunDir, set.Name)) // our link to a key, from a store that is lost
	})
	names, err := withoutLostFiles(hs, names)
	if err != nil {
		return err
	}
	switch files, err := c.liveDir.Found(names, keypair.MaxFile); {
	case errors.Is(err, livedir.ErrOccupied):
		return fmt.Errorf("%s %w: %w", set.Folder, ErrNotAdoptable, err)
	case err != nil:
		return err
	case hs.original == nil:
		info, err := c.liveDir.Self()
		if err != nil {
			return err
		}
		return storeOriginal(hs, *record.Describe(record.None, info, files), files)
	case len(files) > 0:
		return errhint.Errorf("move it away, or give the certificate's file another name", "%s/%s was not written by omen-agent", set.Folder, files[0].Name)
	}
	return nil
}

// storeOriginal makes the original files the current generation.
func storeOriginal(hs *hostState, dirRecord record.Folder, files []safefs.File) (err error) {
	if dirRecord.Generation == record.None {
		if dirRecord.Generation, err = hs.store.Next(); err != nil {
			return err
		}
		if err := hs.store.Write(dirRecord.Generation, files); err != nil {
			return err
		}
	}
	original := copyOriginal(hs)
	original.Folder = &dirRecord
	if err := hs.setOriginal(original); err != nil {
		return err
	}
	stored, err := hs.loadGeneration(dirRecord.Generation)
	if err != nil {
		return err
	}
	return hs.setBaseline(stored)
}

// statOriginalFile describes a regular file that is not adopted yet, without what its ACL adds to its mode.
func statOriginalFile(cfg installerConfig, name string) (safefs.Info, error) {
	dir, err := safefs.Open(cfg.Root, cfg.Set.liveDir())
	if err != nil {
		return safefs.Info{}, safefs.IgnoreAbsent(err)
	}
	defer dir.Close()
	info, err := dir.Stat(name)
	if err != nil || info.Kind != safefs.Plain {
		return safefs.Info{}, err
	}
	acl, err := livedir.AccessOf(dir, name)
	info.Mode = acl.Without(info.Mode)
	return info, err
}
