// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/util/safefs"
)

// A snapshot is what revert needs to undo an update, apart from the backup of agent.toml.
type snapshot struct {
	authorities map[string]string // the CA files, by name
	added       []string          // CA files that only the new document has
	sets        []install.Set     // that were installed
}

// prepareUpdate removes the work files of earlier joins, and takes the snapshot for an update. If the
// plan has no document, it gets the one that the host joined with.
func (h *found) prepareUpdate(p *plan) (*snapshot, error) {
	document, err := joindoc.Parse(h.document)
	if err != nil {
		return nil, err
	}
	if p.document == nil {
		p.document = document
	}
	s := new(snapshot)
	if s.authorities, err = h.authorities(&plan{document: document, source: h.document}); err != nil {
		return nil, err
	}
	for name := range authorities(p.document) {
		if _, ok := s.authorities[name]; !ok {
			s.added = append(s.added, name)
		}
	}
	if s.sets, err = new(install.Installer).Sets(); err != nil {
		return nil, err
	}
	if err := h.place.preserveBackup(); err != nil {
		return nil, err
	}
	return s, h.place.in(tidy)
}

// revert undoes the steps of update in reverse order, so that the same command continues after a kill
// here too. It stops at the first failure: the backup of agent.toml remains until it is restored.
func (h *found) revert(s *snapshot) error {
	if err := h.place.writeChanged(map[string]string{documentName: string(h.document)}); err != nil {
		return err
	}
	if err := h.place.in(h.place.restore); err != nil {
		return err
	}
	if err := h.place.writeChanged(s.authorities); err != nil {
		return err
	}
	return h.place.in(func(ours *safefs.Dir) error { return removeFiles(ours, slices.Concat(s.added, workFiles())...) })
}

// writeChanged writes only the files whose content differs, so that an update that failed on a full
// disk can be rolled back.
func (p *place) writeChanged(files map[string]string) error {
	changed := maps.Clone(files)
	maps.DeleteFunc(changed, func(name, content string) bool {
		current, err := safefs.ReadFile(p.folder()+"/"+name, int64(len(content)))
		return err == nil && string(current) == content
	})
	return p.write(changed, 0)
}

// takeBack rolls back a first join. After a failure the markers and the backup of agent.toml remain,
// so that the next join can try again.
func (j *Join) takeBack(ctx context.Context, h *found) error {
	ctx = context.WithoutCancel(ctx)
	err := j.undoFirstJoin(ctx, h)
	resumeErr := h.renewer.resume(ctx) // also after a failure: whatever is installed must be renewed
	return errors.Join(err, resumeErr)
}

func (j *Join) undoFirstJoin(ctx context.Context, h *found) error {
	stage, _, err := h.place.standing()
	if err != nil {
		return err
	}
	if stage == joining { // before that, neither the service nor a renewal has used the new agent.toml
		if err := h.renewer.rest(ctx); err != nil {
			return err
		}
		if err := j.uninstall(ctx, h.place); err != nil {
			return err
		}
	}
	return h.place.takeBack()
}

// uninstall removes what a first join has installed, if the host had no certificates before it.
func (j *Join) uninstall(ctx context.Context, p *place) error {
	markers, err := p.files()
	if err != nil || !markers[bareName] {
		return err
	}
	a, loadErr := j.agent()
	if loadErr != nil {
		if neverRenewed(markers) { // an agent.toml that never loaded has installed nothing
			return nil
		}
		return loadErr
	}
	if _, err := a.Uninstall(ctx); err != nil && !errors.Is(err, install.ErrNotInstalled) {
		return err
	}
	if markers[firstName] {
		if _, err := a.Forget(ctx); err != nil {
			return err
		}
	}
	if markers[homelessName] {
		_ = os.Remove(install.DefaultStateDir) // only if it is empty
	}
	return nil
}

// neverRenewed reports whether a first join has certainly not installed certificates, nor created the
// state directory.
func neverRenewed(markers map[string]bool) bool {
	now, err := before()
	_, noSets := now[bareName]
	_, noState := now[firstName]
	return err == nil && noSets && (noState || !markers[firstName])
}

// rolledBack adds the outcome of the rollback to the error of a join. earlier lists the certificate
// sets that were installed when the join began.
func (h *found) rolledBack(cause, rollbackErr error, earlier []install.Set) error {
	if rollbackErr != nil {
		return fmt.Errorf("%w; could not undo everything: %w", cause, h.place.withBackup(rollbackErr))
	}
	sets, err := new(install.Installer).Sets()
	if err != nil {
		return fmt.Errorf("%w; the previous configuration was restored, but the installed certificates cannot be listed: %w", cause, err)
	}
	var added []string
	for _, set := range sets {
		if !slices.Contains(earlier, set) {
			added = append(added, set.Folder)
		}
	}
	if len(added) > 0 {
		return fmt.Errorf("%w; the previous configuration was restored, but the new certificates in %s stay installed and are not renewed",
			cause, strings.Join(added, ", "))
	}
	return fmt.Errorf("%w; all changes on this host were undone", cause)
}

// unfinished describes a failure after the certificates were installed, which is not rolled back.
func unfinished(err error) error {
	return fmt.Errorf("%w; the new agent.toml and its certificates are in place: run the same command again to finish", err)
}
