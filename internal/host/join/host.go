// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"funlab.casa/omen/install"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/errhint"
)

// A hostState is this host as the join finds it.
type hostState struct {
	dir      *configDir
	renewer  *renewer
	config   *currentConfig
	stage    stage
	document []byte // by which it joined, or began to

	unfinished bool // an earlier join was killed, or could not be rolled back
}

// inspectHost reads the host, and changes nothing but for making the folder of agent.toml. With lock it
// waits for other joins first, and keeps them out until the result is closed.
func (j *Join) inspectHost(ctx context.Context, lock bool) (*hostState, error) {
	dir, err := openConfigDir(j.Config, j.Log)
	if err != nil {
		return nil, err
	}
	h := &hostState{dir: dir}
	if lock {
		err = dir.lock(ctx, lockTimeout)
	}
	if err == nil {
		h.config, err = dir.readCurrentConfig(j.Config)
	}
	if err == nil {
		h.stage, h.document, err = dir.readStage()
	}
	if err == nil {
		h.unfinished, err = dir.hasWorkFiles()
	}
	if err == nil {
		h.renewer, err = findRenewer(ctx)
	}
	if err != nil {
		h.close()
		return nil, err
	}
	return h, nil
}

func (h *hostState) close() {
	h.renewer.close()
	h.dir.close()
}

// finishFirstJoin completes the first join of an approved host, and starts automatic renewal. If that fails,
// it rolls the join back.
func (j *Join) finishFirstJoin(ctx context.Context, h *hostState) (*Joined, error) {
	previousSets, err := new(install.Installer).Sets()
	if err != nil {
		return nil, err
	}
	result, err := j.activate(ctx, h)
	if err != nil {
		rollbackErr := j.rollBackFirstJoin(ctx, h)
		return nil, h.rollbackError(err, rollbackErr, previousSets)
	}
	// The host works now, and finish removes what a rollback needs.
	if err := j.enableKeylime(ctx); err != nil {
		return nil, unfinishedError(err)
	}
	if err := h.dir.finish(); err != nil {
		return nil, unfinishedError(err)
	}
	return result, nil
}

func (j *Join) activate(ctx context.Context, h *hostState) (*Joined, error) {
	if err := h.renewer.stop(ctx); err != nil {
		return nil, err
	}
	if h.stage != stageJoining {
		if err := h.dir.commit(); err != nil {
			return nil, err
		}
	}
	a, err := j.renewAll(ctx)
	if err != nil {
		return nil, err
	}
	result, err := buildResult(a, h.renewer)
	if err != nil {
		return nil, err
	}
	return result, h.renewer.startAndEnable(ctx)
}

// updateJoinedHost applies a plan to a host that has already joined, and installs all its certificates. If
// that fails, it restores the previous files. The service keeps the old agent.toml until the end.
func (j *Join) updateJoinedHost(ctx context.Context, h *hostState, p *plan) (*Joined, error) {
	previous, err := h.prepareUpdate(p)
	if err != nil {
		return nil, unchangedError(err)
	}
	var a *agent.Agent
	err = h.applyUpdate(p)
	if err == nil {
		a, err = j.renewAll(ctx)
	}
	if err != nil {
		rollbackErr := h.revert(previous)
		if a != nil {
			j.resendReport(ctx)
		}
		return nil, h.rollbackError(err, rollbackErr, previous.sets)
	}
	if err := h.renewer.startAndEnable(ctx); err != nil {
		return nil, unfinishedError(err)
	}
	if err := j.enableKeylime(ctx); err != nil {
		return nil, unfinishedError(err)
	}
	if err := h.dir.inJoinDir(removeWorkFiles); err != nil {
		return nil, unfinishedError(err)
	}
	return buildResult(a, h.renewer)
}

// enableKeylime enables Keylime's units. It runs after the last step that can cause a rollback.
func (j *Join) enableKeylime(ctx context.Context) error {
	a, err := j.loadAgent()
	if err != nil {
		return err
	}
	return a.EnableKeylime(ctx)
}

// resendReport replaces the report of a renewal that was rolled back. If this fails, the service
// corrects the report at its next check-in.
func (j *Join) resendReport(ctx context.Context) {
	if a, err := j.loadAgent(); err == nil {
		_, _ = a.Report(ctx)
	}
}

// applyUpdate puts a plan in force. The document is last, so that the same line continues after a kill.
func (h *hostState) applyUpdate(p *plan) error {
	if err := h.retireRoots(p); err != nil {
		return err
	}
	err := h.writeDraft(p, nil)
	if err == nil && p.configText != h.config.text {
		err = h.dir.commit()
	}
	if err == nil {
		err = h.saveDocument(p.rawDocument)
	}
	return err
}

func (h *hostState) saveDocument(document []byte) error {
	return h.dir.writeFiles(map[string]string{documentName: string(document)}, 0)
}

// renewAll has everything installed that the agent.toml in its place names. All of it, though
// some may be there: else the service would renew it again for a new agent.toml.
func (j *Join) renewAll(ctx context.Context) (*agent.Agent, error) {
	a, err := j.loadAgent()
	if err != nil {
		return nil, err
	}
	if err := a.PrepareKeylime(ctx); err != nil {
		return nil, err
	}
	defer j.Watch(a)()
	err = j.retry(ctx, "no certificates yet; trying again", func() error {
		outcome, err := a.Renew(ctx, nil)
		if outcome != nil && j.coversAllPrograms(a.Config(), outcome.Renewed) && !isSystemTrustError(err) { // the fleet may have taken another program away
			return nil
		}
		return err
	})
	if errors.Is(err, service.ErrNotFound) {
		err = errhint.Errorf("add to "+j.Config+" how it starts, then join again: a [[certificate]] with its profile, and below it "+
			"[certificate.service] with unit = … or start = […]", "%w", err)
	}
	return a, err
}

func isSystemTrustError(err error) bool {
	stepErr, ok := errors.AsType[*agent.StepError](err)
	return ok && stepErr.Certificate == program.Trust
}

// coversAllPrograms reports whether the certificates of all programs of the line are among these.
func (j *Join) coversAllPrograms(c *config.Config, renewedNames []string) bool {
	var renewed currentConfig
	for _, cert := range c.Certificates {
		if slices.Contains(renewedNames, cert.Name) {
			renewed.profiles = append(renewed.profiles, cert.ProfileName())
		}
	}
	return renewed.hasPrograms(j.Line.Words...)
}

// loadAgent is that of the agent.toml in its place.
func (j *Join) loadAgent() (*agent.Agent, error) {
	c, err := config.Load(j.Config)
	if err != nil {
		return nil, err
	}
	a, err := agent.New(c, j.Log)
	if err == nil {
		a.Version = j.Version
	}
	return a, err
}

// resultIfComplete describes this host if all its certificates are installed and proven, else it returns nil.
func (j *Join) resultIfComplete(h *hostState) (*Joined, error) {
	if h.unfinished {
		return nil, nil //nolint:nilnil // the earlier join has to be completed
	}
	a, err := j.loadAgent()
	if err != nil {
		return nil, err
	}
	result, err := buildResult(a, h.renewer)
	if err != nil || result.incomplete {
		return nil, err
	}
	result.Already = true
	return result, nil
}

// buildResult says how a host stands whose agent.toml this agent has.
func buildResult(a *agent.Agent, r *renewer) (*Joined, error) {
	status, err := a.Status()
	if err != nil {
		return nil, err
	}
	result := &Joined{Host: status.Host, Doubts: status.Doubts, Secrets: status.Secrets, SystemRoots: status.SystemRoots, Renewer: r.name()}
	result.incomplete = status.Unproven || slices.ContainsFunc(status.Alarms, func(a agent.Alarm) bool { return a.Certificate == program.Trust })
	for _, c := range status.Certificates {
		result.Certificates = append(result.Certificates, c.Certificate)
		result.incomplete = result.incomplete || c.Serial == ""
	}
	return result, nil
}

// rollbackMarkers are the marks that say what this host has of an earlier agent, for takeBack.
func rollbackMarkers() (map[string]string, error) {
	markers := map[string]string{}
	for name, path := range map[string]string{markerNoStateDir: install.DefaultStateDir, markerNoState: filepath.Join(install.DefaultStateDir, "state")} {
		_, err := os.Stat(path)
		if errors.Is(err, fs.ErrNotExist) {
			markers[name] = ""
		} else if err != nil {
			return nil, err
		}
	}
	sets, err := new(install.Installer).Sets()
	if len(sets) == 0 {
		markers[markerNoCertificates] = ""
	}
	return markers, err
}
