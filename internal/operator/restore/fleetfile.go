// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

// placeStoredFleetFiles writes the file that OpenBao has for each fleet. The archive stands in for a fleet whose
// last apply is older than that.
func (r *Restore) placeStoredFleetFiles(fleets []*openbao.Client) error {
	var stored []string
	for _, fleet := range fleets {
		if !fleet.Changes().HasFleetFile {
			continue
		}
		file := fleet.FleetFile()
		if file == nil {
			return fleet.Err()
		}
		path, err := r.placeFleetFile(fleet.Namespace, len(fleets) == 1, file.Content)
		if err != nil {
			return err
		}
		r.note("%s is the fleet file that %s applied on %s.", path, file.By, termsafe.Time(file.At))
		stored = append(stored, fleet.Namespace)
		if len(fleets) == 1 {
			r.placeCheckedFleetFile(file.Content)
		}
	}
	return r.placeAppliedFleets(stored, len(fleets) <= 1)
}

// placeAppliedFleets offers the archive's newest file for each namespace that is not in skipped. It prefers one that
// was applied to this machine's own OpenBao.
func (r *Restore) placeAppliedFleets(skipped []string, isOnlyFleet bool) error {
	text, err := readArchived(r.Machine, backup.AppliedFleetsFile)
	if err != nil {
		return err
	}
	applied, err := backup.ParseAppliedFleets(text)
	if err != nil {
		return err
	}
	settings, err := readArchived(r.Machine, backup.BackupEnvironment)
	if err != nil {
		return err
	}
	ownAddress := backup.ParseEnvironment(settings)["BAO_ADDR"]
	isOwn := func(file backup.AppliedFleet) bool {
		return strings.TrimSuffix(file.Address, "/") == strings.TrimSuffix(ownAddress, "/")
	}
	applied = slices.DeleteFunc(applied, func(file backup.AppliedFleet) bool { return slices.Contains(skipped, file.Namespace) })
	for _, file := range slices.Concat(lists.Filter(applied, isOwn), applied) {
		if !slices.Contains(skipped, file.Namespace) {
			skipped = append(skipped, file.Namespace)
			path, err := r.placeFleetFile(file.Namespace, isOnlyFleet, file.Content)
			if err != nil {
				return err
			}
			r.note(`WARNING: %s may be outdated. It is the last file that root applied to %s on this machine, and lacks what others have applied since. `+
				`If "omen plan" shows changes to other hosts, get the current file.`, path, file.Address)
		}
		r.placeIfMissing(file.Path, file.Content)
	}
	return nil
}

// placeFleetFile keeps a file that the operator has put there, which may be newer.
func (r *Restore) placeFleetFile(namespace string, isOnlyFleet bool, content []byte) (path string, err error) {
	path = "/root/fleet.toml"
	if namespace != "" && !isOnlyFleet {
		path = "/root/fleet-" + strings.ReplaceAll(strings.Trim(namespace, "/"), "/", "-") + ".toml"
	}
	if existing, err := os.ReadFile(r.Path(path)); !errors.Is(err, fs.ErrNotExist) && !bytes.Equal(existing, content) {
		path += ".from-backup"
	}
	if err := os.MkdirAll(r.Path("/root"), 0o700); err != nil {
		return "", err
	}
	r.progress.FleetFiles = lists.Union(r.progress.FleetFiles, path)
	return path, safefs.WriteFile(r.Path(path), content, 0o600)
}

// placeCheckedFleetFile gives the fleet check the file that its settings name.
func (r *Restore) placeCheckedFleetFile(content []byte) {
	variables, _ := r.ReadEnvironment(backup.StatusEnvironment) // the check reports its own errors
	r.placeIfMissing(variables["OMEN_FLEET"], content)
}

// placeIfMissing serves the scripts that look for the file at another path. It creates no directory, which could be
// the home of a user who does not exist yet.
func (r *Restore) placeIfMissing(path string, content []byte) {
	if _, err := os.Lstat(r.Path(path)); filepath.IsAbs(path) && errors.Is(err, fs.ErrNotExist) {
		_ = safefs.WriteFile(r.Path(path), content, 0o600) // /root has the file
	}
}
