// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"path"
	"slices"
	"syscall"

	"funlab.casa/omen/install/record"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// missingLinks returns the links to CA bundles that are still to be made, if all can be.
func missingLinks(cfg installerConfig, links []record.Link) (missing []record.Link, err error) {
	for _, link := range links {
		exists, err := withManagedLink(cfg, link, nil)
		if err == nil && !exists {
			missing, err = append(missing, link), withLinkDir(cfg, link, func(*safefs.Dir) error { return nil })
		}
		if err != nil {
			return nil, err
		}
	}
	return missing, nil
}

func createLink(cfg installerConfig, link record.Link) error {
	return withLinkDir(cfg, link, func(dir *safefs.Dir) error {
		if err := dir.Symlink(link.Target, path.Base(link.Path)); err != nil {
			return err
		}
		return dir.Sync()
	})
}

// withLinkDir calls act with the folder for a new link. It follows only symlinks that root alone
// can set: a service's user must not choose where we write.
func withLinkDir(cfg installerConfig, link record.Link, act func(*safefs.Dir) error) error {
	resolved, remaining, untrustedErr := safefs.Follow(cfg.Root, path.Dir(link.Path))
	dir, err := safefs.OpenPlain(path.Join(cfg.Root, resolved, path.Join(remaining...)))
	if untrustedErr != nil && (errors.Is(err, syscall.ELOOP) || errors.Is(err, syscall.ENOTDIR)) {
		return errhint.Errorf("configure a path without links", "CA bundle %s: there is a link on its path, and %w", link.Path, untrustedErr)
	}
	if err != nil {
		return err
	}
	defer dir.Close()
	return act(dir)
}

// withManagedLink reports whether our link exists; anything else at its path is an error. It calls act,
// unless nil, with the very folder that it has checked: the path could lead elsewhere by then.
func withManagedLink(cfg installerConfig, link record.Link, act func(dir *safefs.Dir, name string) error) (exists bool, err error) {
	dir, err := safefs.Open(cfg.Root, path.Dir(link.Path))
	if err != nil {
		return false, errhint.Errorf("create the folder for the CA bundle", "CA bundle %s: %w", link.Path, err)
	}
	defer dir.Close()
	name := path.Base(link.Path)
	switch target, err := dir.ReadLink(name); {
	case err != nil && !errors.Is(err, syscall.EINVAL): // EINVAL: it is no symlink
		return false, safefs.IgnoreAbsent(err)
	case err != nil || target != link.Target && target != path.Join(cfg.legacyTarget(), path.Base(link.Target)):
		return false, errhint.Errorf("move that file away, or configure another path", "%s %w to the CA bundle %s", link.Path, ErrOccupied, link.Target)
	case act == nil:
		return true, nil
	}
	if err := act(dir, name); err != nil {
		return true, err
	}
	return true, dir.Sync()
}

// removeLinks removes the agent's symlinks, and leaves anything else at their paths. It continues
// after a failure.
func removeLinks(cfg installerConfig, links []record.Link) error {
	var errs []error
	for _, link := range links {
		exists, err := withManagedLink(cfg, link, (*safefs.Dir).Remove)
		if exists || !meansLinkAbsent(err) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// meansLinkAbsent reports whether an error of withManagedLink shows that the agent's symlink is not at its
// path. After any other error the symlink may still be there.
func meansLinkAbsent(err error) bool {
	causes := []error{ErrOccupied, syscall.ENOENT, syscall.ENOTDIR, syscall.ELOOP, syscall.ENAMETOOLONG}
	return slices.ContainsFunc(causes, func(cause error) bool { return errors.Is(err, cause) })
}
