// SPDX-License-Identifier: Apache-2.0

package secrets

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"syscall"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/system/account"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/errhint"
)

// resolveOwner looks up the owner of a secret's files, and returns a secretValue with that owner
// and the given values.
func (m *Manager) resolveOwner(ctx context.Context, secret *config.Secret, values bao.Values) (secretValue, error) {
	if secret.Owner == "" {
		owner := m.defaultOwner(ctx, secret)
		return secretValue{secret, values, owner.UID, owner.GID}, nil
	}
	owner, err := account.ForRoot(m.Root).Find(secret.Owner)
	if err != nil {
		return secretValue{}, errhint.Errorf("create the user, or correct owner in [[secret]]", "cannot find its owner: %w", err)
	}
	return secretValue{secret, values, owner.UID, owner.GID}, nil
}

// defaultOwner returns the owner for a secret that does not configure one. That is the user of the
// secret's systemd unit if the service opens the files itself, and otherwise root. If the unit
// cannot be examined, the files keep their current owner.
func (m *Manager) defaultOwner(ctx context.Context, secret *config.Secret) account.Account {
	root := account.Account{UID: os.Geteuid(), GID: os.Getegid()}
	if secret.Service.Unit == "" {
		return root
	}
	reader, err := service.FindReader(ctx, m.Root, secret.Service.Unit, secret.Dir())
	if err != nil { // checkServiceAccess or reloadService reports the error
		if owner, ok := m.currentOwner(secret); ok {
			return owner
		}
		return root
	}
	if reader.BySystemd || reader.Dynamic || reader.User.UID == 0 { // never use a dynamic user as the owner, because systemd reuses its UID
		return root
	}
	return reader.User
}

// currentOwner returns the owner of a secret's files, and whether any file exists.
func (m *Manager) currentOwner(secret *config.Secret) (account.Account, bool) {
	for _, name := range m.listFiles(secret) {
		if info, err := os.Lstat(filepath.Join(m.Root, secret.Dir(), name)); err == nil {
			stat := info.Sys().(*syscall.Stat_t)
			return account.Account{UID: int(stat.Uid), GID: int(stat.Gid)}, true
		}
	}
	return account.Account{}, false
}

// checkServiceAccess returns an error if the service that uses a secret cannot open its files. It
// skips the check if the files may be read as root, as with a reload command or LoadCredential=.
func (m *Manager) checkServiceAccess(ctx context.Context, value secretValue) error {
	unit := value.Service.Unit
	if unit == "" || len(value.Service.Reload) > 0 {
		return nil
	}
	reader, err := service.FindReader(ctx, m.Root, unit, value.Dir())
	if errors.Is(err, service.ErrNotFound) { // the unit does not exist yet
		return nil
	}
	if err != nil {
		return fmt.Errorf("cannot check whether %s can read the files: %w", unit, err)
	}
	if reader.BySystemd || reader.Privileged {
		return nil
	}
	for _, name := range m.listFiles(value.Secret) {
		if err := reader.CheckOpen(m.Root, path.Join(value.Dir(), name)); err != nil {
			return errhint.Errorf(accessHint(reader, err), "%s cannot read the files in %s: %w", unit, value.Dir(), err)
		}
	}
	return nil
}

func accessHint(reader service.Reader, err error) string {
	switch {
	case errors.As(err, new(*service.DeniedError)):
		return "allow the directory in the AppArmor profile, or pass the files with LoadCredential="
	case reader.Dynamic:
		return "the unit has DynamicUser=yes, so pass the files with LoadCredential="
	}
	return fmt.Sprintf("set owner = %q in [[secret]], or pass the files with LoadCredential=", reader.User.Name)
}
