// SPDX-License-Identifier: Apache-2.0

package join

import (
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/util/errhint"
)

// A pathChange describes the files that a certificate loses to new file names or to a new directory.
type pathChange struct {
	deleted string // a noun phrase
	edit    string // an instruction for the configuration of the files' readers
}

// comparePaths returns the zero value if next has all the files of old.
func comparePaths(old, next *config.Certificate) pathChange {
	var deleted, edits []string
	dropped := old.DroppedFiles(next)
	for _, key := range slices.Sorted(maps.Keys(dropped)) {
		deleted = append(deleted, filepath.Join(old.Files.Folder, dropped[key]))
		if name := next.FileNames()[key]; name != "" {
			edits = append(edits, "replace "+dropped[key]+" with "+name)
		} else {
			edits = append(edits, "stop using "+dropped[key])
		}
	}
	if old.Files.Folder != next.Files.Folder {
		deleted = []string{"the certificate's files in " + old.Files.Folder}
		edits = append(edits, "replace "+old.Files.Folder+" with "+next.Files.Folder)
	}
	return pathChange{deleted: strings.Join(deleted, " and "), edit: strings.Join(edits, " and ")}
}

// planPathChanges records the files that installed certificates lose. A new file name needs no --prune,
// because a service that already names the new file cannot be reloaded or started until that file exists.
func (c *change) planPathChanges(has facts, before *config.Config) {
	c.paths = map[string]pathChange{}
	for _, old := range before.Certificates {
		next := findCertificate(c.config, old.Name)
		if next == nil || !slices.Contains(has.installed, old.Name) {
			continue
		}
		if paths := comparePaths(&old, next); paths.deleted != "" {
			c.paths[old.Name] = paths
		}
	}
}

// explainPaths adds the likely cause and its fix to the failure of a service whose files have changed.
func (c *change) explainPaths(err error) error {
	paths, isChanged := c.paths[step.ErrorOf(err).Certificate]
	if !isChanged || !agent.IsNotServed(err) {
		return err
	}
	hint := paths.edit + " in the service's configuration. Do not reload or restart the service, but run the same command again"
	if other := errhint.Of(err); other != "" {
		hint += ". If that does not help: " + other
	}
	return errhint.Errorf(hint, "%w; the service may still need %s, which the new settings delete", err, paths.deleted)
}

// deletionNotes returns the value of [Result.Deleted]. outdated lists the certificates that still wait for
// their renewal, as on a restricted host.
func (c *change) deletionNotes(outdated []string) map[string]string {
	notes := map[string]string{}
	for name, paths := range c.paths {
		verb := "deleted "
		if slices.Contains(outdated, name) {
			verb = "the next renewal deletes "
		}
		notes[name] = verb + paths.deleted + ". Unless you already have, " + paths.edit + " in every program that uses the certificate"
	}
	return notes
}
