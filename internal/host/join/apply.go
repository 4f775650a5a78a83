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
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/errhint"
)

// hostState is the state of the host at the start of a join, together with the handles that the
// join needs to change it.
type hostState struct {
	dir      *configDir
	renewer  *renewer
	config   *currentConfig
	stage    stage
	document []byte // join document of the completed or interrupted join

	removals    []config.Certificate // certificates that this join removes
	uninstalled []string             // names of the certificates whose files it has removed

	hasUnfinishedJoin bool // whether an earlier join was killed or its rollback failed
}

// inspectHost reads the state of the host. It changes nothing, except that it may create the lock
// file and the directory of agent.toml.
//
// If lock is true, inspectHost first waits for other joins to finish. It then holds the join lock
// until the caller closes the result.
func (j *Join) inspectHost(ctx context.Context, lock bool) (*hostState, error) {
	dir, err := openConfigDir(j.ConfigPath, j.Log)
	if err != nil {
		return nil, err
	}
	h := &hostState{dir: dir}
	err = h.load(ctx, j.ConfigPath, lock)
	if err == nil {
		err = j.findRemovals(ctx, h)
	}
	if err != nil {
		h.close()
		return nil, err
	}
	return h, nil
}

// load fills in the state of the host, after acquiring the join lock if lock is true.
func (h *hostState) load(ctx context.Context, configPath string, lock bool) (err error) {
	if lock {
		if err := h.dir.lock(ctx, lockTimeout); err != nil {
			return err
		}
	}
	if h.config, err = h.dir.readCurrentConfig(configPath); err != nil {
		return err
	}
	if h.stage, h.document, err = h.dir.readStage(); err != nil {
		return err
	}
	if h.hasUnfinishedJoin, err = h.dir.hasWorkFiles(); err != nil {
		return err
	}
	h.renewer, err = findRenewer(ctx)
	return err
}

func (h *hostState) close() {
	h.renewer.close()
	h.dir.close()
}

// finishFirstJoin completes the first join of an approved host, and starts automatic renewal. If
// the certificates cannot be installed or omen-agent.service cannot be started, it rolls the join
// back.
func (j *Join) finishFirstJoin(ctx context.Context, h *hostState) (*Result, error) {
	previousSets, err := new(install.Installer).Sets()
	if err != nil {
		return nil, err
	}
	result, err := j.activate(ctx, h)
	if err != nil {
		rollbackErr := j.rollBackFirstJoin(ctx, h)
		return nil, h.rollbackError(err, rollbackErr, previousSets)
	}
	// The host works at this point, so later failures are not rolled back. A rollback may not even
	// be possible, because configDir.finish removes the files that it needs.
	if err := j.enableKeylime(ctx); err != nil {
		return nil, wrapUnfinishedJoin(err)
	}
	if err := h.dir.finish(); err != nil {
		return nil, wrapUnfinishedJoin(err)
	}
	return result, nil
}

// activate moves the new agent.toml of a first join into place, unless an earlier run has done so.
// It then installs the certificates and starts omen-agent.service.
func (j *Join) activate(ctx context.Context, h *hostState) (*Result, error) {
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

// enableKeylime enables Keylime's units. It runs after the last step that can cause a rollback.
func (j *Join) enableKeylime(ctx context.Context) error {
	a, err := j.loadAgent()
	if err != nil {
		return err
	}
	return a.EnableKeylime(ctx)
}

// renewAll issues and installs every certificate in the current agent.toml, even those that are
// already installed. Otherwise omen-agent.service would renew them when it sees the changed
// configuration.
func (j *Join) renewAll(ctx context.Context) (*agent.Agent, error) {
	a, err := j.loadAgent()
	if err != nil {
		return nil, err
	}
	if err := a.PrepareKeylime(ctx); err != nil {
		return nil, err
	}
	stopProgress := j.WatchProgress(a)
	defer stopProgress()
	err = j.retry(ctx, "no certificates yet; trying again", func() error {
		outcome, err := a.Renew(ctx, nil)
		// Succeed if all programs in the join command were renewed. Other certificates may fail,
		// because the operator may have removed their programs from the fleet.
		if outcome != nil && j.allProgramsRenewed(a.Config(), outcome.Renewed) && !isSystemTrustError(err) {
			return nil
		}
		return err
	})
	if errors.Is(err, service.ErrNotFound) {
		err = errhint.Errorf("specify in "+j.ConfigPath+" how the service starts, and then join again. Add a [[certificate]] with the service's profile, followed by "+
			"[certificate.service] with unit = … or start = […]", "%w", err)
	}
	return a, err
}

func isSystemTrustError(err error) bool {
	stepErr, ok := errors.AsType[*agent.StepError](err)
	return ok && stepErr.Certificate == program.Trust
}

// allProgramsRenewed reports whether renewedNames includes the certificates of all programs in the
// join command.
func (j *Join) allProgramsRenewed(c *config.Config, renewedNames []string) bool {
	var renewed currentConfig
	for _, cert := range c.Certificates {
		if slices.Contains(renewedNames, cert.Name) {
			renewed.profiles = append(renewed.profiles, cert.ProfileName())
		}
	}
	return renewed.hasPrograms(j.Command.Programs...)
}

// loadAgent returns an agent for the agent.toml that is currently on disk.
func (j *Join) loadAgent() (*agent.Agent, error) {
	c, err := config.Load(j.ConfigPath)
	if err != nil {
		return nil, err
	}
	a, err := agent.New(c, j.Log)
	if err == nil {
		a.Version = j.Version
	}
	return a, err
}

// resultIfComplete returns the result for a host whose certificates are all installed and verified.
// It returns nil if the join still has work to do.
func (j *Join) resultIfComplete(h *hostState) (*Result, error) {
	if h.hasUnfinishedJoin {
		return nil, nil //nolint:nilnil // a nil result means that the earlier join must still be completed
	}
	a, err := j.loadAgent()
	if err != nil {
		return nil, err
	}
	result, err := buildResult(a, h.renewer)
	if err != nil || result.incomplete {
		return nil, err
	}
	result.AlreadyJoined = true
	return result, nil
}

// buildResult builds the result of a join from the agent's status.
func buildResult(a *agent.Agent, r *renewer) (*Result, error) {
	status, err := a.Status()
	if err != nil {
		return nil, err
	}
	result := &Result{Host: status.Host, Unverified: status.Unverified, Secrets: status.Secrets, SystemRoots: status.SystemRoots, RenewalUnit: r.name()}
	result.incomplete = status.Interrupted || slices.ContainsFunc(status.Alarms, func(a agent.Alarm) bool { return a.Certificate == program.Trust })
	for _, c := range status.Certificates {
		result.Certificates = append(result.Certificates, c.Certificate)
		result.incomplete = result.incomplete || c.Serial == ""
	}
	return result, nil
}

// rollbackMarkers returns the marker files to write before a first join. Each marker records a part
// of the agent's state that does not exist yet. A rollback uses the markers to remove only the
// state that the join created.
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
