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

// A snapshot holds the data that is needed to roll back an update. The backup of agent.toml is
// stored separately, on disk.
type snapshot struct {
	caFiles    map[string]string // previous contents of the CA files, keyed by file name
	addedFiles []string          // CA files that only the new document has
	sets       []install.Set     // certificate sets installed before the update
}

// prepareUpdate removes the work files of earlier joins, and takes the snapshot for an update. If
// the plan has no document, prepareUpdate sets it to the document that the host joined with.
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

// revert undoes the steps of installUpdate in reverse order. If the process is killed during revert,
// running the same join command again resumes the update. revert stops at the first failure, so the
// backup of agent.toml is never removed before it has been restored.
func (h *hostState) revert(s *snapshot) error {
	if err := h.dir.writeChangedFiles(map[string]string{documentName: string(h.document)}); err != nil {
		return err
	}
	if err := h.dir.inJoinDir(h.dir.restore); err != nil {
		return err
	}
	if err := h.dir.writeChangedFiles(s.caFiles); err != nil {
		return err
	}
	return h.dir.inJoinDir(func(joinDir *safefs.Dir) error {
		return removeFiles(joinDir, slices.Concat(s.addedFiles, workFiles())...)
	})
}

// writeChangedFiles writes only the files whose content differs from the content on disk. Skipping
// the others allows a rollback even if the disk is full.
func (d *configDir) writeChangedFiles(files map[string]string) error {
	changed := maps.Clone(files)
	maps.DeleteFunc(changed, func(name, content string) bool {
		current, err := safefs.ReadFile(d.joinDirPath()+"/"+name, int64(len(content)))
		return err == nil && string(current) == content
	})
	return d.writeFiles(changed, 0)
}

// rollBackFirstJoin undoes a first join, and returns omen-agent.service to its initial state. If
// the rollback fails, the markers and the backup of agent.toml remain, so that the next join can
// try again.
func (j *Join) rollBackFirstJoin(ctx context.Context, h *hostState) error {
	ctx = context.WithoutCancel(ctx)
	err := j.undoFirstJoin(ctx, h)
	// Restore the service even if the rollback failed, because any installed certificates must
	// still be renewed.
	resumeErr := h.renewer.restore(ctx)
	return errors.Join(err, resumeErr)
}

func (j *Join) undoFirstJoin(ctx context.Context, h *hostState) error {
	stage, _, err := h.dir.readStage()
	if err != nil {
		return err
	}
	// Before stageJoining, neither omen-agent.service nor a renewal has used the new agent.toml.
	if stage == stageJoining {
		if err := h.renewer.stop(ctx); err != nil {
			return err
		}
		if err := j.uninstall(ctx, h.dir); err != nil {
			return err
		}
	}
	return h.dir.rollBack()
}

// uninstall removes the certificates and state that a first join has created. It does nothing if
// the host already had certificates before the join.
func (j *Join) uninstall(ctx context.Context, dir *configDir) error {
	markers, err := dir.listJoinDir()
	if err != nil || !markers[markerNoCertificates] {
		return err
	}
	a, loadErr := j.loadAgent()
	if loadErr != nil {
		// The invalid configuration was never used, so there is nothing to uninstall.
		if neverRenewed(markers) {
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
		_ = os.Remove(install.DefaultStateDir) // succeeds only if the directory is empty
	}
	return nil
}

// neverRenewed reports whether a first join has definitely not installed certificates or created
// agent state.
func neverRenewed(markers map[string]bool) bool {
	current, err := rollbackMarkers()
	_, noSets := current[markerNoCertificates]
	_, noState := current[markerNoState]
	return err == nil && noSets && (noState || !markers[markerNoState])
}

// rollbackError adds the outcome of the rollback to the error that caused it. previousSets lists
// the certificate sets that were installed when the join began.
func (h *hostState) rollbackError(cause, rollbackErr error, previousSets []install.Set) error {
	if len(h.uninstalled) > 0 {
		cause = fmt.Errorf("%w (the unused files of %s stay removed)", cause, strings.Join(h.uninstalled, ", "))
	}
	if rollbackErr != nil {
		return fmt.Errorf("%w; could not roll back everything: %w", cause, h.dir.withBackupPath(rollbackErr))
	}
	sets, err := new(install.Installer).Sets()
	if err != nil {
		return fmt.Errorf("%w; the previous configuration was restored, but the installed certificates cannot be listed: %w", cause, err)
	}
	var addedSets []string
	for _, set := range sets {
		if !slices.Contains(previousSets, set) {
			addedSets = append(addedSets, set.Folder)
		}
	}
	if len(addedSets) > 0 {
		return fmt.Errorf("%w; the previous configuration was restored, but the new certificates in %s stay installed and are not renewed",
			cause, strings.Join(addedSets, ", "))
	}
	return fmt.Errorf("%w; all changes on this host were undone", cause)
}

// wrapUnfinishedJoin wraps an error that occurred after the certificates were installed. Such a
// failure is not rolled back.
func wrapUnfinishedJoin(err error) error {
	return fmt.Errorf("%w; the new agent.toml and its certificates are in place, so run the same command again to finish", err)
}
