// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"syscall"

	"funlab.casa/omen/install/account"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/util/errhint"
)

// hold finds the owner of a secret's files.
func (a *Agent) hold(ctx context.Context, s *config.Secret, values bao.Values) (heldSecret, error) {
	if s.Owner == "" {
		owner := a.defaultOwner(ctx, s)
		return heldSecret{s, values, owner.UID, owner.GID}, nil
	}
	owner, err := account.Of(a.root()).Find(s.Owner)
	if err != nil {
		return heldSecret{}, errhint.Errorf("create the user, or correct owner in [[secret]]", "its owner: %w", err)
	}
	return heldSecret{s, values, owner.UID, owner.GID}, nil
}

// defaultOwner returns the user of the secret's unit if that user has to open the files, and
// otherwise root. If the unit cannot be examined, the files keep their owner.
func (a *Agent) defaultOwner(ctx context.Context, s *config.Secret) account.Account {
	root := account.Account{UID: os.Geteuid(), GID: os.Getegid()}
	if s.Service.Unit == "" {
		return root
	}
	reader, err := service.FindReader(ctx, a.root(), s.Service.Unit, s.Folder())
	if err != nil { // checkReader or tellService reports the error
		if owner, ok := a.currentOwner(s); ok {
			return owner
		}
		return root
	}
	if reader.BySystemd || reader.Dynamic || reader.User.UID == 0 { // the UID of a dynamic user is reused
		return root
	}
	return reader.User
}

// currentOwner returns the owner of a secret's files, if there are any.
func (a *Agent) currentOwner(s *config.Secret) (account.Account, bool) {
	for _, key := range a.keysOf(s) {
		if info, err := os.Lstat(filepath.Join(a.root(), s.Folder(), key)); err == nil {
			stat := info.Sys().(*syscall.Stat_t)
			return account.Account{UID: int(stat.Uid), GID: int(stat.Gid)}, true
		}
	}
	return account.Account{}, false
}

// checkReader returns an error if the service of a secret cannot open its files. It skips a service
// for which root may read the files.
func (a *Agent) checkReader(ctx context.Context, h heldSecret) error {
	unit := h.Service.Unit
	if unit == "" || len(h.Service.Reload) > 0 {
		return nil
	}
	reader, err := service.FindReader(ctx, a.root(), unit, h.Folder())
	if errors.Is(err, service.ErrNotFound) { // no reader exists yet
		return nil
	}
	if err != nil {
		return fmt.Errorf("cannot check whether %s can read the files: %w", unit, err)
	}
	if reader.BySystemd || reader.Privileged {
		return nil
	}
	for _, name := range a.keysOf(h.Secret) {
		if err := reader.CheckOpen(a.root(), path.Join(h.Folder(), name)); err != nil {
			return errhint.Errorf(readerHint(reader, err), "%s cannot read the files in %s: %w", unit, h.Folder(), err)
		}
	}
	return nil
}

func readerHint(reader service.Reader, err error) string {
	switch {
	case errors.As(err, new(*service.DeniedError)):
		return "allow the directory in the AppArmor profile, or pass the files with LoadCredential="
	case reader.Dynamic:
		return "the unit has DynamicUser=yes, so pass the files with LoadCredential="
	}
	return fmt.Sprintf("set owner = %q in [[secret]], or pass the files with LoadCredential=", reader.User.Name)
}
