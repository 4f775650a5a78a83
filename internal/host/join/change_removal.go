// SPDX-License-Identifier: Apache-2.0

package join

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/tomledit"
)

// removals is the decision about the profiles in [Customization.Remove].
type removals struct {
	certificates []config.Certificate
	// renamed maps an old profile to the profile that takes over its certificate. The certificate keeps
	// its name and its files, so the switch is an ordinary renewal that can be rolled back.
	renamed map[string]string
	kept    map[string]string // reasons, keyed by profile
}

// decideRemovals changes nothing. draft is the new configuration without any removal.
func decideRemovals(want request, has facts, before, draft *config.Config) (removals, error) {
	r := removals{renamed: map[string]string{}, kept: map[string]string{}}
	added := slices.DeleteFunc(slices.Clone(draft.Certificates), func(c config.Certificate) bool {
		return slices.ContainsFunc(before.Certificates, func(old config.Certificate) bool { return old.ProfileName() == c.ProfileName() })
	})
	for _, name := range want.Remove {
		certs := slices.DeleteFunc(slices.Clone(before.Certificates), func(c config.Certificate) bool {
			return !want.removes(&c) || !hasProfile([]string{name}, c.ProfileName())
		})
		if len(certs) == 1 && isReplacedAgent(&certs[0], draft) {
			continue // the installation of the other Keylime agent removes its files
		}
		if i := slices.IndexFunc(added, func(c config.Certificate) bool { return len(certs) == 1 && takesOver(&c, &certs[0]) }); i >= 0 {
			r.renamed[certs[0].ProfileName()] = added[i].ProfileName()
		} else if err := checkDeletable(want, has, added, certs...); err != nil {
			r.kept[name] = err.Error()
		} else {
			r.certificates = append(r.certificates, certs...)
		}
	}
	for _, old := range before.Certificates {
		i := slices.IndexFunc(added, func(c config.Certificate) bool { return overlaps(&c, &old) })
		if i >= 0 && !want.lists(old.ProfileName()) && !r.drops(old.ProfileName()) {
			return r, &config.Error{File: has.configPath, Err: fmt.Errorf("%s needs the directory %s, which %s still has", added[i].ProfileName(), old.Files.Folder, old.ProfileName()),
				Hint: cmp.Or(r.kept[old.ProfileName()], "choose another directory. If the profile was renamed, run "+has.applyCommand("--prune"))}
		}
	}
	return r, nil
}

// removes is false for a certificate with its own names or role, which is the operator's.
func (c Customization) removes(cert *config.Certificate) bool {
	return hasProfile(c.Remove, cert.ProfileName()) && cert.NamesFromRole() && cert.Role == ""
}

// takesOver reports whether two profiles describe the same directory of the same service.
func takesOver(added, old *config.Certificate) bool {
	switch {
	case old.Profile != config.General:
		return false
	case added.Files.Folder != old.Files.Folder:
		return false
	case added.Usage() != old.Usage():
		return false
	}
	return agent.UnitOf(added) == agent.UnitOf(old)
}

func overlaps(a, b *config.Certificate) bool {
	if a.Profile != config.General || b.Profile != config.General {
		return false
	}
	dirA, dirB := a.Files.Folder+"/", b.Files.Folder+"/"
	return strings.HasPrefix(dirA, dirB) || strings.HasPrefix(dirB, dirA)
}

// checkDeletable returns the reason why the files of certs must stay, or nil. added lists the new
// certificates, whose services the change starts.
func checkDeletable(want request, has facts, added []config.Certificate, certs ...config.Certificate) error {
	for _, c := range certs {
		if err := want.held[c.Name]; err != nil {
			return err
		}
		switch err := has.expectedUse(&c, added); {
		case want.allowsDeletion(err):
		case errors.Is(err, agent.ErrMayBeInUse):
			return fmt.Errorf("%w. Once the service's configuration no longer names these files, run %s", err, has.applyCommand("--prune --force"))
		default:
			return fmt.Errorf("%w. Stop the service or give it another certificate, and prune again", err)
		}
	}
	return nil
}

// expectedUse is like [agent.Agent.CheckUnused], but allows for the start of the added certificates' services.
func (f facts) expectedUse(c *config.Certificate, added []config.Certificate) error {
	use, isObserved := f.use[c.Name]
	unit := agent.UnitOf(c)
	switch {
	case !isObserved:
		return agent.ErrMayBeInUse
	case use != nil:
		return use
	case unit == "":
		return nil
	}
	for _, other := range added {
		if agent.UnitOf(&other) == unit && !overlaps(&other, c) {
			return agent.ErrMayBeInUse
		}
	}
	return nil
}

// allowsDeletion reports whether files may be deleted, given the result of
// [agent.Agent.CheckUnused].
func (c Customization) allowsDeletion(use error) bool {
	if errors.Is(use, agent.ErrMayBeInUse) {
		return c.Force
	}
	return use == nil
}

// drops reports whether a profile leaves agent.toml.
func (r removals) drops(profile string) bool {
	return r.renamed[profile] != "" || slices.ContainsFunc(r.certificates, func(c config.Certificate) bool { return c.ProfileName() == profile })
}

// apply edits agent.toml, and returns the record that fits the result.
func (r removals) apply(d *tomledit.Document, applied settings.Record) settings.Record {
	for _, c := range r.certificates {
		if element, exists := settings.Element(d, settings.Certificate, c.ProfileName()); exists {
			settings.RemoveElement(applied, settings.Certificate, element)
		}
	}
	for from, to := range r.renamed {
		if element, exists := settings.Element(d, settings.Certificate, from); exists {
			element.Set([]string{"profile"}, to)
			applied = applied.WithProfileRenamed(from, to)
		}
	}
	return applied
}

// planDeletions decides when the files of removed and moved certificates are deleted.
func (c *change) planDeletions(want request, has facts, before *config.Config, removed []config.Certificate) error {
	for _, old := range removed {
		if isInTheWay(&old, c.config) {
			c.vacate = append(c.vacate, old.Name)
		} else {
			c.remove = append(c.remove, old.Name)
		}
	}
	for _, old := range before.Certificates {
		if !c.leavesFilesBehind(&old, has) {
			continue
		}
		hint := "to move the files, stop the service, " + c.paths[old.Name].edit + " in its configuration, and run " + has.applyCommand("--prune")
		if !want.Prune {
			err := errhint.Errorf(hint, "%s is installed in %s: %w", old.Name, old.Files.Folder, install.ErrMoved)
			return step.Wrap(agent.StepInstall, "", err)
		}
		if err := checkDeletable(want, has, nil, old); err != nil {
			return errhint.Errorf(hint, "cannot move the certificate %s: %w", old.Name, err)
		}
		c.vacate = append(c.vacate, old.Name)
	}
	return nil
}

// leavesFilesBehind reports whether old gets another directory, and nothing deletes its current files yet.
func (c *change) leavesFilesBehind(old *config.Certificate, has facts) bool {
	switch next := findCertificate(c.config, old.Name); {
	case next == nil:
		return false
	case next.Files.Folder == old.Files.Folder:
		return false
	case slices.Contains(c.vacate, old.Name):
		return false
	}
	return slices.Contains(has.installed, old.Name)
}

// isInTheWay reports whether a configuration needs the directory or the certificate set of old.
func isInTheWay(old *config.Certificate, next *config.Config) bool {
	for _, c := range next.Certificates {
		switch {
		case c.Name == old.Name:
			return true
		case overlaps(&c, old):
			return true
		case inKeylimeSet(c) && inKeylimeSet(*old):
			return true
		}
	}
	return false
}
