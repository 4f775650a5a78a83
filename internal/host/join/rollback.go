// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/keylime/keylimeguard"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/safefs"
)

// rollbackTimeout limits a rollback, which Ctrl-C cannot stop. It allows for several slow services.
const rollbackTimeout = 15 * time.Minute

// rollBackUpdate restores the host, and adds the outcome to cause. updated is nil if nothing has used the
// new agent.toml.
func (j *Join) rollBackUpdate(ctx context.Context, h *hostState, s *snapshot, updated *agent.Agent, cause error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rollbackTimeout)
	defer cancel()
	if updated != nil && s.checkpoint != nil {
		if err := j.removeAdditions(ctx, s, updated); err != nil {
			j.Log.Warn("cannot remove the new certificates", "error", err)
		}
	}
	err := h.revert(s)
	if err != nil {
		return h.rollbackError(ctx, cause, err, s)
	}
	if updated == nil && !s.vacates { // no certificate or service was touched
		return h.rollbackError(ctx, cause, nil, s)
	}
	if s.checkpoint != nil {
		s.checkpoint.Restore(ctx)
		j.restartStoppedUnits(ctx, s)
		j.resendReport(ctx)
		s.agent.WakeDaemon()
	} else {
		err = errors.New("the previous agent.toml is invalid, so renewed certificates stay")
	}
	// omen-agent.service needs a restart if it has loaded the new agent.toml, or if its sandbox refers to
	// a directory that the update has deleted.
	if h.renewer != nil && (h.renewer.startAttempted || s.vacates) {
		restartErr := h.renewer.restore(ctx)
		err = errors.Join(err, restartErr)
	}
	return h.rollbackError(ctx, cause, err, s)
}

// removeAdditions stops the units that an update has started, and then deletes the certificates that it
// has added. It runs while the new agent.toml is in place, so that a crash leaves no forgotten key.
func (j *Join) removeAdditions(ctx context.Context, s *snapshot, updated *agent.Agent) error {
	running, err := service.ActiveUnits(ctx, s.units)
	if err != nil {
		return err
	}
	for _, name := range lists.Subtract(running, s.running...) {
		if err := controlUnit(ctx, name, service.Controller.Stop); err != nil {
			return err
		}
	}
	return j.retry(ctx, "cannot remove the files yet; trying again", func() error { return s.checkpoint.RemoveAddedSets(ctx, updated) })
}

// restartStoppedUnits starts the units that went down during an update, for example by a faulty hook.
func (j *Join) restartStoppedUnits(ctx context.Context, s *snapshot) {
	running, err := service.ActiveUnits(ctx, s.units)
	if err != nil {
		return // rollbackError reports it
	}
	for _, name := range lists.Subtract(s.running, running...) {
		if err := controlUnit(ctx, name, service.Controller.Restart); err != nil {
			j.Log.Warn("cannot start a service again", "unit", name, "error", err)
		}
	}
}

func controlUnit(ctx context.Context, name string, action func(service.Controller, context.Context) error) error {
	unit, err := keylimeguard.FindService(ctx, service.Spec{Root: "/", Unit: name})
	if err != nil {
		return err
	}
	defer unit.Close()
	return action(unit, ctx)
}

// revert undoes the file changes of installUpdate in reverse order. If the process is killed during revert,
// running the same join command again resumes the update. revert stops at the first failure, so the
// backup of agent.toml is never removed before it has been restored.
func (h *hostState) revert(s *snapshot) error {
	if err := h.dir.writeChangedFiles(map[string]string{documentName: string(h.document)}); err != nil {
		return err
	}
	_ = h.saveRecord(s.interimRecord) // matters only for a crash, so a full disk must not stop the rollback
	if err := h.dir.inJoinDir(h.dir.restore); err != nil {
		return err
	}
	if err := h.dir.writeChangedFiles(s.caFiles); err != nil {
		return err
	}
	if err := h.saveRecord(s.record); err != nil {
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

// rollbackError adds the outcome of the rollback to the error that caused it. It says "undone" only if
// the host matches the snapshot again.
func (h *hostState) rollbackError(ctx context.Context, cause, rollbackErr error, s *snapshot) error {
	if rollbackErr != nil {
		return fmt.Errorf("%w; could not roll back everything: %w", cause, h.dir.withBackupPath(rollbackErr))
	}
	if differences := s.differences(context.WithoutCancel(ctx)); len(differences) > 0 {
		return fmt.Errorf("%w; the previous configuration was restored, but %s", cause, strings.Join(differences, ", and "))
	}
	return fmt.Errorf("%w; all changes on this host were undone", cause)
}

// wrapUnfinishedJoin wraps an error that occurred after the certificates were installed. Such a
// failure is not rolled back.
func wrapUnfinishedJoin(err error) error {
	return fmt.Errorf("%w; the new agent.toml and its certificates are in place, so run the same command again to finish", err)
}
