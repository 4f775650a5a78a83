// SPDX-License-Identifier: Apache-2.0

package install

import (
	"cmp"
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"syscall"

	"funlab.casa/omen/install/account"
	"funlab.casa/omen/install/fileset"
	"funlab.casa/omen/install/internal/livedir"
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

// keyOwner says who gets a key.
type keyOwner struct {
	user    account.Account
	mode    uint32 // of the original key; 0 for none
	guessed bool   // the user that reads the key is not known, so root owns it
}

// configuredOwner returns the owner of a key according to agent.toml and the service's settings.
func configuredOwner(s site, m *member) (account.Account, error) {
	p := m.program
	switch {
	case m.profile.Name != General:
		return keylimeOwner(s, m)
	case m.item.Files.Owner != "":
		return s.findUser(m.item.Files.Owner)
	case p == nil || service.HasDynamicUser(p.controller): // a dynamic user's number is reused
	case p.action != ActNone || p.controller.Account().UID != 0:
		return p.controller.Account(), nil
	}
	return s.accounts().ByUID(os.Geteuid(), os.Getegid()), nil
}

// finalOwner corrects the configured owner by what the host shows. A masked unit no longer names
// its user, so the installed key keeps its owner, and a first one is refused.
func finalOwner(ctx context.Context, f *found, m *member) (owner keyOwner, err error) {
	if owner = m.owner; m == f.general && !strings.Contains(m.item.Files.Owner, ":") {
		owner, err = observedOwner(ctx, f, m)
	}
	if err != nil || m.program == nil || m.item.Files.Owner != "" {
		return owner, err
	}
	if masked := service.Masked(ctx, m.program.controller); masked != nil {
		var installed bool
		if owner.user, installed = installedOwner(f, m); !installed {
			return owner, m.wrap(masked)
		}
	}
	return owner, nil
}

// nobody is the user that services without one of their own share.
const nobody = 65534

// observedOwner keeps the owner, group and mode of the original key if the service can read such a
// key. Otherwise the service's user gets the key, with the group of a setgid folder.
func observedOwner(ctx context.Context, f *found, m *member) (owner keyOwner, err error) {
	var key safefs.Info
	if owner = m.owner; m.item.Files.Owner == "" {
		owner = runningUser(ctx, f, m)
		if key, err = originalKey(f, m.item); err != nil {
			return owner, err
		}
	}
	if key.Kind == safefs.Plain && canRead(owner.user, key) {
		owner = keyOwner{user: f.site.accounts().ByUID(key.UID, key.GID), mode: key.Mode}
	} else {
		err = f.site.inFolder(func(folder *livedir.Folder) error {
			self, err := folder.Self()
			if self.Mode&syscall.S_ISGID != 0 {
				owner.user.GID = self.GID
			}
			return err
		})
	}
	if owner.user.UID == nobody {
		f.site.Log.Warn("the key belongs to nobody, so every other service that runs as this user can read it",
			"certificate", m.item.Name, "hint", "give the service a user of its own")
	}
	return owner, err
}

// runningUser returns the user that reads the key. slapd starts as root and changes its user before
// it reads the key, so the running process counts. For a stopped service the installed key counts.
func runningUser(ctx context.Context, f *found, m *member) keyOwner {
	if m.program == nil || m.owner.user.UID != 0 || service.HasDynamicUser(m.program.controller) {
		return m.owner
	}
	if user, runs := service.RunsAs(ctx, m.program.controller, f.site.accounts()); runs {
		return keyOwner{user: user}
	}
	user, _ := installedOwner(f, m)
	return keyOwner{user: user, guessed: user.UID == 0 && !m.item.KnownReader}
}

// installedOwner returns the owner of the installed key, or root if there is none.
func installedOwner(f *found, m *member) (user account.Account, installed bool) {
	for _, suffix := range []string{fileset.SealedSuffix, ".key"} { // a sealed key may not be in memory
		if key, there := fileset.Find(f.current.files, m.item.Name+suffix); there && f.current.ours {
			return f.site.accounts().ByUID(key.UID, key.GID), true
		}
	}
	return f.site.accounts().ByUID(0, 0), false
}

// originalKey describes the original key, with its mode cut down to one that our keys may have.
func originalKey(f *found, item Item) (key safefs.Info, err error) {
	for _, name := range []string{item.Files.Key, item.Files.Combined, item.Files.PKCS12, item.Name + ".key"} {
		if name != "" && key.Kind == safefs.Absent && err == nil {
			key, err = originalFile(f, name)
		}
	}
	if key.Mode&0o004 != 0 && key.GID == 0 { // it was world-readable: root's group was not meant
		key.Mode &= 0o600
	}
	key.Mode = key.Mode&0o640 | 0o400
	return key, err
}

// originalFile describes a file as it was before the first installation.
func originalFile(f *found, name string) (safefs.Info, error) {
	if f.original == nil {
		return statOriginal(f.site, name)
	}
	for _, file := range cmp.Or(f.original.Folder, &record.Folder{}).Files {
		if file.Name == name {
			return safefs.Info{Kind: safefs.Plain, Mode: f.store.Access()[name].Without(file.Mode), UID: file.UID, GID: file.GID}, nil
		}
	}
	return safefs.Info{}, nil
}

// inheritRights gives a program's certificates and CA files the owner, group and mode of the files
// that they replace. Only the owner may write them.
func inheritRights(f *found, old, files []safefs.File) (err error) {
	for at, file := range files {
		if f.general == nil || file.Mode&0o004 == 0 || !fileset.IsLaid(files, file.Name) {
			continue
		}
		var was safefs.Info
		if before, there := fileset.Find(old, file.Name); there && f.current.ours {
			was = safefs.Info{Kind: safefs.Plain, Mode: before.Mode, UID: before.UID, GID: before.GID}
		} else if was, err = originalFile(f, file.Name); err != nil {
			return err
		}
		key, _ := fileset.Find(files, f.general.item.Name+".key")
		if was.Kind == safefs.Plain && mayInherit(file.Name, was, key, f.general.owner.user) {
			files[at].Mode, files[at].UID, files[at].GID = was.Mode&0o644|0o400, was.UID, was.GID
		}
	}
	return nil
}

// mayInherit reports whether the key's readers can read such a file, and its owner is safe. The owner
// can also write the stored copy, and the agent trusts the CAs in ca.crt and hands them to others.
func mayInherit(name string, was safefs.Info, key safefs.File, user account.Account) bool {
	groupReads := key.Mode&0o040 == 0 || was.GID == key.GID && was.Mode&0o040 != 0
	readable := was.Mode&0o004 != 0 || canRead(user, was) && groupReads
	return readable && (was.UID == 0 || was.UID == key.UID && name != keylime.BundleFile)
}

// canRead reports whether a user can read a key as root, as its owner or by its group.
func canRead(user account.Account, key safefs.Info) bool {
	inGroup := user.GID == key.GID || slices.Contains(user.Groups, key.GID)
	return user.UID == 0 || user.UID == key.UID || inGroup && key.Mode&0o040 != 0
}

func (s site) accounts() account.Book { return account.Of(s.Root) }

func (s site) findUser(name string) (account.Account, error) {
	user, err := s.accounts().Find(name)
	return user, explainUser(err)
}

// explainUser turns the error of an unknown user into ErrMissingUser, with a remedy.
func explainUser(err error) error {
	unknown, is := errors.AsType[account.UnknownError](err)
	if !is {
		return err
	}
	return errhint.Errorf("create it ("+termsafe.Command("useradd", "--system", unknown.Name)+"), or name another user in agent.toml", "%w: %w", ErrMissingUser, err)
}
