// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// updateJoinedHost executes a plan on a host that has already joined. If that fails, it restores the
// host. The running omen-agent.service keeps its old configuration until it is restarted at the end.
func (j *Join) updateJoinedHost(ctx context.Context, h *hostState, p *plan) (*Result, error) {
	previous, err := j.prepareUpdate(ctx, h, p)
	if err != nil {
		return nil, wrapNothingChanged(err)
	}
	updated, err := j.installUpdate(ctx, h, p, previous)
	if err != nil {
		return nil, j.rollBackUpdate(ctx, h, previous, updated, err)
	}
	if err := j.restartRenewer(ctx, h, p, updated); err != nil && j.Settings == nil {
		return nil, wrapUnfinishedJoin(err)
	} else if err != nil { // a setting may keep the unit from starting
		return nil, j.rollBackUpdate(ctx, h, previous, updated, err)
	}
	if err := j.finishUpdate(ctx, h, p, previous); err != nil {
		return nil, wrapUnfinishedJoin(err)
	}
	result, err := buildResult(ctx, updated, h.renewer)
	if err != nil {
		return nil, err
	}
	result.Kept = p.kept
	result.Deleted = p.deletionNotes(updated.Outdated(updated.State()))
	result.Started = previous.startedUnits(ctx, p.config)
	return result, nil
}

// installUpdate writes the plan's files, and puts them into effect. The agent is nil if nothing has used
// the new files.
func (j *Join) installUpdate(ctx context.Context, h *hostState, p *plan, previous *snapshot) (*agent.Agent, error) {
	removesCertificates := len(p.vacate)+len(p.remove) > 0 // their successors must be verified first
	if err := p.holdBack(p.possiblePredecessors(previous.certificates), h.facts); err != nil {
		return nil, err
	}
	if err := h.retireRoots(p); err != nil {
		return nil, err
	}
	if err := h.writeDraft(p, nil); err != nil {
		return nil, err
	}
	if err := j.deleteCertificates(ctx, previous.agent, p.vacate); err != nil {
		return nil, err
	}
	if err := h.commitUpdate(p); err != nil {
		return nil, err
	}
	a, err := j.loadAgent()
	if err != nil {
		return nil, err
	}
	if err := j.renew(ctx, a, p.renew); err != nil && (removesCertificates || !j.mayFinishLater(a, err)) {
		return a, p.explainPaths(err)
	}
	if err := checkChangedSecrets(a.State().Secrets, p.settings); err != nil {
		return a, err
	}
	renewedConfig := p.configText
	if a, err = j.releasePredecessors(ctx, h, p, a, previous); err != nil {
		return a, err
	}
	if err := h.saveRecord(p.settings.Record); err != nil {
		return a, err
	}
	// A renewal sends its own report, which still lists the predecessors, and the keys that have become the
	// host's own.
	if len(p.renew) == 0 || len(p.settings.Released) > 0 || p.configText != renewedConfig {
		j.resendReport(ctx)
	}
	return a, nil
}

// releasePredecessors removes from agent.toml the certificates that have no successor to wait for. It
// updates p, and always returns an agent that a rollback can use.
func (j *Join) releasePredecessors(ctx context.Context, h *hostState, p *plan, a *agent.Agent, previous *snapshot) (*agent.Agent, error) {
	held, err := j.checkSuccessors(ctx, a, previous.certificates)
	if err != nil {
		return a, err
	}
	// The other predecessors stay anyway, or have had to make room for their successors.
	maps.DeleteFunc(held, func(name string, _ error) bool { return p.want.held[name] == nil })
	committed := p.configText
	if err := p.holdBack(held, h.facts); err != nil || p.configText == committed {
		return a, err
	}
	if err := h.dir.writeFiles(map[string]string{draftName: p.configText}, h.config.mode); err != nil {
		return a, err
	}
	if hasBackup := committed != h.config.text; hasBackup {
		err = h.dir.inJoinDir(h.dir.moveDraft)
	} else {
		err = h.dir.commit()
	}
	if err != nil {
		return a, err
	}
	updated, err := j.loadAgent()
	if err != nil {
		return a, err
	}
	return updated, j.renew(ctx, updated, nil)
}

// checkChangedSecrets fails if the new settings of a secret do not work. The failure of any other secret
// only raises an alarm.
func checkChangedSecrets(statuses []secrets.Status, diff settings.Diff) error {
	for _, s := range statuses {
		if failures := s.Failures(); len(failures) > 0 && diff.Changes(settings.Secret, s.Name) {
			return step.Wrap(failures[0].Step, "", errhint.Errorf(failures[0].Hint, "%s", failures[0].Message))
		}
	}
	return nil
}

// restartRenewer makes omen-agent.service use an update.
func (j *Join) restartRenewer(ctx context.Context, h *hostState, p *plan, updated *agent.Agent) error {
	switch {
	case j.onlyRenews(h, p), h.renewer == nil:
		updated.WakeDaemon()
		return nil
	case j.KeepStopped && h.renewer.initialState == "inactive":
		return service.DaemonReload(ctx)
	}
	return h.renewer.startAndEnable(ctx)
}

// onlyRenews reports whether an update renews certificates, and changes nothing that omen-agent.service has loaded.
func (j *Join) onlyRenews(h *hostState, p *plan) bool {
	switch {
	case len(j.Renew) == 0:
		return false
	case p.changesConfig:
		return false
	case h.hasUnfinishedJoin:
		return false
	}
	return p.keepsCAFiles(h)
}

// finishUpdate takes the steps that cannot be rolled back.
func (j *Join) finishUpdate(ctx context.Context, h *hostState, p *plan, previous *snapshot) error {
	if err := j.enableKeylime(ctx, &p.change); err != nil {
		return err
	}
	if err := j.deleteCertificates(ctx, previous.agent, p.remove); err != nil {
		return err
	}
	return h.dir.inJoinDir(removeWorkFiles)
}

// deleteCertificates deletes the files of certificates in the configuration of a. It checks their use
// again, because a service may have started since the change was computed.
func (j *Join) deleteCertificates(ctx context.Context, a *agent.Agent, names []string) error {
	if len(names) == 0 {
		return nil
	}
	for _, name := range names {
		if err := a.CheckUnused(ctx, name); !j.allowsDeletion(err) {
			return fmt.Errorf("cannot delete the certificate %s: %w", name, err)
		}
	}
	return j.retry(ctx, "cannot remove the files yet; trying again", func() error { return a.UninstallCertificates(ctx, names) })
}

// finishRemovals deletes the certificates that an unfinished update has removed from agent.toml. Only
// the backup of that file still describes them.
func (j *Join) finishRemovals(ctx context.Context, h *hostState, configs ...*config.Config) error {
	backup, err := config.LoadAs(filepath.Join(h.dir.joinDirPath(), backupName), h.configPath())
	if err != nil {
		return safefs.IgnoreNotExist(err)
	}
	a, err := agent.New(backup, j.Log)
	if err != nil {
		return err
	}
	var names []string
	for _, old := range backup.Certificates {
		isNeeded := slices.ContainsFunc(configs, func(c *config.Config) bool { return isInTheWay(&old, c) })
		if !isNeeded && old.NamesFromRole() && old.Role == "" {
			names = append(names, old.Name)
		}
	}
	return j.deleteCertificates(ctx, a, names)
}

// commitUpdate saves the join document last. If the process is killed before then, running the same
// command again resumes the update.
func (h *hostState) commitUpdate(p *plan) error {
	if err := h.saveRecord(p.interimRecord); err != nil {
		return err
	}
	if p.configText != h.config.text {
		if err := h.dir.commit(); err != nil {
			return err
		}
	}
	return h.saveDocument(p.rawDocument)
}

// resendReport sends a new host report to OpenBao. Errors are ignored, because omen-agent.service
// corrects the report at its next check-in.
func (j *Join) resendReport(ctx context.Context) {
	if a, err := j.loadAgent(); err == nil {
		_, _ = a.Report(ctx)
	}
}

func (h *hostState) saveDocument(document []byte) error {
	return h.dir.writeFiles(map[string]string{documentName: string(document)}, 0)
}

// saveRecord writes the record of the applied settings, unless it is unchanged. A host without settings
// has no record.
func (h *hostState) saveRecord(r settings.Record) error {
	if len(r) == 0 {
		return h.dir.inJoinDir(func(joinDir *safefs.Dir) error { return joinDir.Remove(config.AppliedName) })
	}
	return h.dir.writeChangedFiles(map[string]string{config.AppliedName: r.String()})
}
