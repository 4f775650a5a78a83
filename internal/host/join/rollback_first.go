// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"errors"
	"os"

	"funlab.casa/omen/install"
)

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

// A footprint says what omen-agent has on a host.
type footprint struct{ hasCertificates, hasState, hasStateDir bool }

// footprintOf decodes the markers, each of which records that something was absent.
func footprintOf[V any](markers map[string]V) footprint {
	isPresent := func(absenceMarker string) bool {
		_, isMarked := markers[absenceMarker]
		return !isMarked
	}
	return footprint{
		hasCertificates: isPresent(markerNoCertificates),
		hasState:        isPresent(markerNoState),
		hasStateDir:     isPresent(markerNoStateDir),
	}
}

// uninstall removes the certificates and state that a first join has created. It does nothing if
// the host already had certificates before the join.
func (j *Join) uninstall(ctx context.Context, dir *configDir) error {
	markers, err := dir.listJoinDir()
	if err != nil {
		return err
	}
	before := footprintOf(markers)
	if before.hasCertificates {
		return nil
	}
	a, loadErr := j.loadAgent()
	if loadErr != nil {
		if mayHaveRenewed(before) {
			return loadErr
		}
		return nil // the invalid configuration was never used, so there is nothing to uninstall
	}
	if _, err := a.Uninstall(ctx); err != nil && !errors.Is(err, install.ErrNotInstalled) {
		return err
	}
	if !before.hasState {
		if _, err := a.Forget(ctx); err != nil {
			return err
		}
	}
	if !before.hasStateDir {
		_ = os.Remove(install.DefaultStateDir) // succeeds only if the directory is empty
	}
	return nil
}

// mayHaveRenewed reports whether a first join may have installed certificates or created agent state.
func mayHaveRenewed(before footprint) bool {
	markers, err := rollbackMarkers()
	if err != nil {
		return true
	}
	now := footprintOf(markers)
	hasNewState := now.hasState && !before.hasState
	return now.hasCertificates || hasNewState
}
