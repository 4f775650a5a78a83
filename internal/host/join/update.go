// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"

	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/host/agent"
)

// updateJoinedHost applies a plan to a host that has already joined, and installs all its
// certificates. If that fails, it restores the previous files. The running omen-agent.service keeps
// using the old configuration until it is restarted after the installation.
func (j *Join) updateJoinedHost(ctx context.Context, h *hostState, p *plan) (*Result, error) {
	previous, err := h.prepareUpdate(p)
	if err != nil {
		return nil, wrapNothingChanged(err)
	}
	a, err := j.installUpdate(ctx, h, p)
	if err != nil {
		rollbackErr := h.revert(previous)
		if a != nil {
			j.resendReport(ctx)
		}
		return nil, h.rollbackError(err, rollbackErr, previous.sets)
	}
	if err := j.restartRenewer(ctx, h, previous); err != nil {
		return nil, err
	}
	if err := j.enableKeylime(ctx); err != nil {
		return nil, wrapUnfinishedJoin(err)
	}
	if err := h.dir.inJoinDir(removeWorkFiles); err != nil {
		return nil, wrapUnfinishedJoin(err)
	}
	return buildResult(a, h.renewer)
}

// installUpdate writes the plan's files, and puts them into effect. The agent is nil if nothing has used
// the new files.
func (j *Join) installUpdate(ctx context.Context, h *hostState, p *plan) (*agent.Agent, error) {
	current, _ := j.loadAgent() // nil if agent.toml is invalid; the update may repair that
	isComplete := j.isComplete(h)
	if err := h.retireRoots(p); err != nil {
		return nil, err
	}
	if err := h.writeDraft(p, nil); err != nil {
		return nil, err
	}
	if err := j.uninstallPruned(ctx, h, current, p.draft); err != nil {
		return nil, err
	}
	if err := h.commitUpdate(p); err != nil {
		return nil, err
	}
	if current != nil && isComplete && !current.NeedsRenewalFor(p.draft) {
		return j.applyWithoutRenewal(ctx)
	}
	a, err := j.renewAll(ctx)
	if err == nil && len(h.removals) > 0 { // with no certificate left, the renewal has sent no report
		j.resendReport(ctx)
	}
	return a, err
}

// restartRenewer makes omen-agent.service use an update. If the unit cannot start, and the command has
// settings, restartRenewer rolls back.
func (j *Join) restartRenewer(ctx context.Context, h *hostState, previous *snapshot) error {
	if j.KeepStopped && h.renewer != nil && h.renewer.initialState == "inactive" {
		return service.DaemonReload(ctx)
	}
	err := h.renewer.startAndEnable(ctx)
	switch {
	case err == nil:
		return nil
	case j.Settings == nil:
		return wrapUnfinishedJoin(err)
	}
	rollbackErr := h.revert(previous)
	if rollbackErr == nil {
		rollbackErr = h.renewer.restore(context.WithoutCancel(ctx))
	}
	j.resendReport(ctx)
	return h.rollbackError(err, rollbackErr, previous.sets)
}

// commitUpdate saves the join document last. If the process is killed before then, running the same
// command again resumes the update.
func (h *hostState) commitUpdate(p *plan) error {
	if p.configText != h.config.text {
		if err := h.dir.commit(); err != nil {
			return err
		}
	}
	return h.saveDocument(p.rawDocument)
}

// resendReport sends a new host report to OpenBao after a rollback, because the previous report
// describes the renewal that was undone. Errors are ignored, because omen-agent.service corrects
// the report at its next check-in.
func (j *Join) resendReport(ctx context.Context) {
	if a, err := j.loadAgent(); err == nil {
		_, _ = a.Report(ctx)
	}
}

func (h *hostState) saveDocument(document []byte) error {
	return h.dir.writeFiles(map[string]string{documentName: string(document)}, 0)
}
