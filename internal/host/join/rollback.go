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
	caFiles    map[string]string // the CA files, by name
	addedFiles []string          // CA files that only the new document has
	sets       []install.Set     // that were installed
}

// prepareUpdate removes the work files of earlier joins, and takes the snapshot for an update. If the
// plan has no document, it gets the one that the host joined with.
func (h *hostState) prepareUpdate(p *plan) (*snapshot, error) {
	document, err := joindoc.Parse(h.document)
	if err != nil {
		return nil, err
	}
	if p.document == nil {
		p.document = document
	}
	s := new(snapshot)
	if s.caFiles, err = h.caFilesFor(&plan{document: document, rawDocument: h.document}); err != nil {
		return nil, err
	}
	for name := range documentCAFiles(p.document) {
		if _, ok := s.caFiles[name]; !ok {
			s.addedFiles = append(s.addedFiles, name)
		}
	}
	if s.sets, err = new(install.Installer).Sets(); err != nil {
		return nil, err
	}
	if err := h.dir.preserveBackup(); err != nil {
		return nil, err
	}
	return s, h.dir.inJoinDir(removeWorkFiles)
}

// revert undoes the steps of update in reverse order, so that the same command continues after a kill
// here too. It stops at the first failure: the backup of agent.toml remains until it is restored.
func (h *hostState) revert(s *snapshot) error {
	if err := h.dir.writeChanged(map[string]string{documentName: string(h.document)}); err != nil {
		return err
	}
	if err := h.dir.inJoinDir(h.dir.restore); err != nil {
		return err
	}
	if err := h.dir.writeChanged(s.caFiles); err != nil {
		return err
	}
	return h.dir.inJoinDir(func(joinDir *safefs.Dir) error {
		return removeFiles(joinDir, slices.Concat(s.addedFiles, workFiles())...)
	})
}

// writeChanged writes only the files whose content differs, so that an update that failed on a full
// disk can be rolled back.
func (d *configDir) writeChanged(files map[string]string) error {
	changed := maps.Clone(files)
	maps.DeleteFunc(changed, func(name, content string) bool {
		current, err := safefs.ReadFile(d.joinDirPath()+"/"+name, int64(len(content)))
		return err == nil && string(current) == content
	})
	return d.writeFiles(changed, 0)
}

// rollBackFirstJoin rolls back a first join. After a failure the markers and the backup of agent.toml remain,
// so that the next join can try again.
func (j *Join) rollBackFirstJoin(ctx context.Context, h *hostState) error {
	ctx = context.WithoutCancel(ctx)
	err := j.undoFirstJoin(ctx, h)
	resumeErr := h.renewer.restore(ctx) // also after a failure: whatever is installed must be renewed
	return errors.Join(err, resumeErr)
}

func (j *Join) undoFirstJoin(ctx context.Context, h *hostState) error {
	stage, _, err := h.dir.readStage()
	if err != nil {
		return err
	}
	if stage == stageJoining { // before that, neither the service nor a renewal has used the new agent.toml
		if err := h.renewer.stop(ctx); err != nil {
			return err
		}
		if err := j.uninstall(ctx, h.dir); err != nil {
			return err
		}
	}
	return h.dir.rollBack()
}

// uninstall removes what a first join has installed, if the host had no certificates before it.
func (j *Join) uninstall(ctx context.Context, dir *configDir) error {
	markers, err := dir.listJoinDir()
	if err != nil || !markers[markerNoCertificates] {
		return err
	}
	a, loadErr := j.loadAgent()
	if loadErr != nil {
		if neverRenewed(markers) { // an agent.toml that never loaded has installed nothing
			return nil
		}
		return loadErr
	}
	if _, err := a.Uninstall(ctx); err != nil && !errors.Is(err, install.ErrNotInstalled) {
		return err
	}
	if markers[markerNoState] {
		if _, err := a.Forget(ctx); err != nil {
			return err
		}
	}
	if markers[markerNoStateDir] {
		_ = os.Remove(install.DefaultStateDir) // only if it is empty
	}
	return nil
}

// neverRenewed reports whether a first join has certainly not installed certificates, nor created the
// state directory.
func neverRenewed(markers map[string]bool) bool {
	current, err := rollbackMarkers()
	_, noSets := current[markerNoCertificates]
	_, noState := current[markerNoState]
	return err == nil && noSets && (noState || !markers[markerNoState])
}

// rollbackError adds the outcome of the rollback to the error of a join. earlier lists the certificate
// sets that were installed when the join began.
func (h *hostState) rollbackError(cause, rollbackErr error, previousSets []install.Set) error {
	if rollbackErr != nil {
		return fmt.Errorf("%w; could not undo everything: %w", cause, h.dir.withBackupPath(rollbackErr))
	}
	sets, err := new(install.Installer).Sets()
	if err != nil {
		return fmt.Errorf("%w; the previous configuration was restored, but the installed certificates cannot be listed: %w", cause, err)
	}
	var added []string
	for _, set := range sets {
		if !slices.Contains(previousSets, set) {
			added = append(added, set.Folder)
		}
	}
	if len(added) > 0 {
		return fmt.Errorf("%w; the previous configuration was restored, but the new certificates in %s stay installed and are not renewed",
			cause, strings.Join(added, ", "))
	}
	return fmt.Errorf("%w; all changes on this host were undone", cause)
}

// unfinishedError describes a failure after the certificates were installed, which is not rolled back.
func unfinishedError(err error) error {
	return fmt.Errorf("%w; the new agent.toml and its certificates are in place: run the same command again to finish", err)
}
