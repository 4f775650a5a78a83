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
	files  []safefs.File
	folder *record.Folder // its generation is record.None until it is stored
}

// readOriginal reads Keylime's folder and judges it. It changes nothing.
func readOriginal(f *found) (*originalFiles, error) {
	folder, err := f.parent.Sub(f.site.Set.base())
	if err != nil {
		return nil, err
	}
	defer folder.Close()
	files, err := generation.ReadPlain(folder)
	if err != nil {
		return nil, errhint.Errorf(f.place().TidyHint(), "%s %w: %w", f.site.Set.Folder, ErrNotAdoptable, err)
	}
	self, err := folder.Self()
	if err != nil {
		return nil, err
	}
	o := &originalFiles{files: files, folder: record.Describe(record.None, self, files)}
	for at := range files {
		if err := judgeOriginal(f, &files[at]); err != nil {
			return nil, errhint.Errorf(f.place().TidyHint(), "%s/%s %w: %w", f.site.Set.Folder, files[at].Name, ErrNotAdoptable, err)
		}
	}
	return o, o.addStored(f)
}

// judgeOriginal accepts a file of root or of a service's user, if its certificates parse. It tightens
// the mode of the copy: only the owner may write it, and others may not read a key.
func judgeOriginal(f *found, file *safefs.File) error {
	ofService := slices.ContainsFunc(f.members, func(m *member) bool { return m.owner.user.UID == file.UID })
	switch usual, err := keylimeAccount(f.site); {
	case strings.HasSuffix(file.Name, fileset.SealedSuffix) || strings.HasSuffix(file.Name, fileset.FormsSuffix):
		return errors.New("files with this ending are reserved for omen-agent") // their keys would move to the tmpfs
	case err != nil:
		return err
	case file.UID != 0 && file.UID != usual.UID && !ofService:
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

// addStored adds the files that an interrupted adoption has already taken out of the folder.
func (o *originalFiles) addStored(f *found) error {
	number := f.original.ByHand()
	if number == record.None {
		return nil
	}
	if _, damage, err := f.store.Inspect(number); err != nil || len(damage) > 0 {
		return safefs.IgnoreAbsent(err)
	}
	interrupted := f.current.number == number
	stored, err := f.store.Read(number)
	if err != nil || !interrupted && len(stored) != len(o.files) {
		return err // the folder was made anew
	}
	if fileset.HasAll(stored, o.files) {
		o.files, o.folder = stored, f.original.Folder
		return nil
	}
	for _, file := range stored {
		if _, there := fileset.Find(o.files, file.Name); !there && interrupted {
			o.files = append(o.files, file)
			file = f.original.Folder.AsFound(file)
			o.folder.Files = append(o.folder.Files, record.FolderFile{Name: file.Name, Mode: file.Mode, UID: file.UID, GID: file.GID})
		}
	}
	return nil
}

// adoptFolder moves Keylime's original files into the real folder, and leaves a symlink at their path.
func adoptFolder(f *found, o *originalFiles) error {
	recorded, current := f.original, f.current
	if err := storeOriginal(f, *o.folder, o.files); err != nil {
		return err
	}
	if err := makeFolder(f, f.site.Set.realFolder()); err != nil {
		return err
	}
	failed := f.place().TakeOver(o.files)
	if failed == nil {
		return nil
	}
	err := f.place().Mend(o.files, o.folder)
	if state, unknown := f.place().State(); err == nil && unknown == nil && state == dirlink.Filled { // the folder is whole again
		err = undoAdoption(f, current, recorded)
	}
	return errors.Join(failed, err)
}

// undoAdoption restores the current generation and the record from before an adoption, and then
// removes the real directory. The adopted generation must stay on record as long as it is current.
func undoAdoption(f *found, current snapshot, recorded *record.Found) error {
	if err := f.startFrom(current); err != nil {
		return err
	}
	if err := f.setOriginal(recorded); err != nil {
		return err
	}
	if err := emptyFolder(f); err != nil {
		return err
	}
	return removeFolder(f.site)
}

// adoptFiles stores the files that the first installation replaces. A later installation refuses to
// replace a file that is not ours.
func adoptFiles(f *found, c *change) error {
	if !f.current.exists() && f.original.ByHand() != record.None { // an interrupted installation has stored them
		if err := storeOriginal(f, *f.original.Folder, nil); err != nil {
			return err
		}
	}
	set := f.site.Set
	names := slices.DeleteFunc(f.current.lacks(c.next), func(name string) bool {
		return c.folder.Leads(name, path.Join(DefaultRunDir, set.Name)) // our link to a key, from a store that is lost
	})
	names, err := withoutLostFiles(f, names)
	if err != nil {
		return err
	}
	switch files, err := c.folder.Found(names, keypair.MaxFile); {
	case errors.Is(err, livedir.ErrOccupied):
		return fmt.Errorf("%s %w: %w", set.Folder, ErrNotAdoptable, err)
	case err != nil:
		return err
	case f.original == nil:
		self, err := c.folder.Self()
		if err != nil {
			return err
		}
		return storeOriginal(f, *record.Describe(record.None, self, files), files)
	case len(files) > 0:
		return errhint.Errorf("move it away, or give the certificate's file another name", "%s/%s was not written by omen-agent", set.Folder, files[0].Name)
	}
	return nil
}

// storeOriginal makes the original files the current generation.
func storeOriginal(f *found, folder record.Folder, files []safefs.File) (err error) {
	if folder.Generation == record.None {
		if folder.Generation, err = f.store.Next(); err != nil {
			return err
		}
		if err := f.store.Write(folder.Generation, files); err != nil {
			return err
		}
	}
	original := copyOriginal(f)
	original.Folder = &folder
	if err := f.setOriginal(original); err != nil {
		return err
	}
	stored, err := f.load(folder.Generation)
	if err != nil {
		return err
	}
	return f.startFrom(stored)
}

// statOriginal describes a regular file that is not adopted yet, without what its ACL adds to its mode.
func statOriginal(s site, name string) (safefs.Info, error) {
	dir, err := safefs.Open(s.Root, s.Set.realFolder())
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
