// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/observed"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/lists"
)

// hostState is the state of the host at the start of a join, together with the handles that the
// join needs to change it.
type hostState struct {
	dir      *configDir
	renewer  *renewer
	config   *currentConfig
	stage    stage
	document []byte // join document of the completed or interrupted join

	facts *facts // nil until a change is computed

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
	if err := h.load(ctx, j.ConfigPath, lock); err != nil {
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
func (j *Join) finishFirstJoin(ctx context.Context, h *hostState, c *change) (*Result, error) {
	previous, err := takeSnapshot(ctx, c.units)
	if err != nil {
		return nil, err
	}
	result, err := j.activate(ctx, h)
	if err != nil {
		rollbackErr := j.rollBackFirstJoin(ctx, h)
		return nil, h.rollbackError(ctx, err, rollbackErr, previous)
	}
	// The host works at this point, so later failures are not rolled back. A rollback may not even
	// be possible, because configDir.finish removes the files that it needs.
	if err := j.enableKeylime(ctx, c); err != nil {
		return nil, wrapUnfinishedJoin(err)
	}
	if err := h.dir.finish(); err != nil {
		return nil, wrapUnfinishedJoin(err)
	}
	result.Started = previous.startedUnits(ctx, c.config)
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
	a, err := j.loadAgent()
	if err != nil {
		return nil, err
	}
	var names []string
	for _, c := range a.Config().Certificates {
		names = append(names, c.Name)
	}
	if err := j.renew(ctx, a, names); err != nil && !j.mayFinishLater(a, err) {
		return nil, err
	}
	result, err := buildResult(ctx, a, h.renewer)
	if err != nil {
		return nil, err
	}
	return result, h.renewer.startAndEnable(ctx)
}

// mayFinishLater reports whether a renewal has failed only because OpenBao restricts the host, and has
// installed all that Keylime needs. The host gets its other certificates once it is attested, which may
// depend on this join, as after a reinstallation.
func (j *Join) mayFinishLater(a *agent.Agent, err error) bool {
	if !agent.IsRestricted(err) || !hasAllForKeylime(a.State().Certificates) {
		return false
	}
	j.Log.Warn("the other certificates will be installed once Keylime attests this host", "cause", err)
	return true
}

func hasAllForKeylime(certs []agent.Certificate) bool {
	certs = slices.DeleteFunc(certs, func(c agent.Certificate) bool { return !inKeylimeSet(*c.Config) })
	return len(certs) > 0 && !slices.ContainsFunc(certs, func(c agent.Certificate) bool { return c.Serial == "" })
}

// enableKeylime enables Keylime's units, and disables the Keylime agent that the host does not use. It
// runs after the last step that can cause a rollback.
func (j *Join) enableKeylime(ctx context.Context, c *change) error {
	a, err := j.loadAgent()
	if err != nil {
		return err
	}
	if err := a.EnableKeylime(ctx); err != nil {
		return err
	}
	return c.disableOtherAgent(ctx)
}

// renew puts the agent's configuration into effect, and renews only the named certificates.
func (j *Join) renew(ctx context.Context, a *agent.Agent, names []string) error {
	if slices.ContainsFunc(a.Config().Certificates, func(c config.Certificate) bool { return inKeylimeSet(c) && slices.Contains(names, c.Name) }) {
		if err := a.PrepareKeylime(ctx); err != nil {
			return err
		}
	}
	stopProgress := j.WatchProgress(a)
	defer stopProgress()
	err := j.retry(ctx, "no certificates yet; trying again", func() error {
		outcome, err := a.Update(ctx, names)
		// A certificate loses its PKI role when the operator removes its program from the fleet.
		if agent.IsMissingNames(err) && j.onlyUnlistedFailed(a.Config(), names, outcome) {
			return nil
		}
		return err
	})
	if errors.Is(err, service.ErrNotFound) {
		err = errhint.Errorf(j.missingServiceHint(err), "%w", err)
	}
	return err
}

// missingServiceHint returns the hint for an error that wraps [service.ErrNotFound].
func (j *Join) missingServiceHint(err error) string {
	for _, profile := range keylime.Profiles() {
		isMeant := profile.Program != "" && strings.Contains(err.Error(), profile.Program+": "+service.ErrNotFound.Error())
		if !isMeant {
			continue
		}
		if _, lookErr := exec.LookPath(profile.Program); lookErr != nil {
			return missingProgramHint(profile)
		}
		return "install the systemd unit of " + profile.Program + ", and try again. The package omen has the units of Keylime's servers in /usr/share/omen/keylime. " +
			"For another unit, or without systemd, set unit or start under [certificate.service] in " + j.ConfigPath
	}
	return "install the service. If it is installed, specify in " + j.ConfigPath + " how the service starts, and then join again. Add a [[certificate]] with the service's profile, followed by " +
		"[certificate.service] with unit = … or start = […]"
}

// missingProgramHint returns the hint for a Keylime component that has neither a unit nor a program on this host.
func missingProgramHint(profile keylime.Profile) string {
	hint := "install " + profile.Program + " on this host, because Omen does not install Keylime. Then try again"
	if profile.Name == keylime.Verifier || profile.Name == keylime.Registrar {
		hint += `. If the server runs in a container, it needs a unit. See "Run Keylime's servers in containers" in the manual (keylime-containers.md)`
	}
	return hint
}

// onlyUnlistedFailed reports whether a renewal of names has renewed all that the join command lists.
func (j *Join) onlyUnlistedFailed(c *config.Config, names []string, outcome *agent.Outcome) bool {
	if outcome != nil {
		names = lists.Subtract(names, outcome.Renewed...)
	}
	return !slices.ContainsFunc(c.Certificates, func(cert config.Certificate) bool {
		return slices.Contains(names, cert.Name) && hasProfile(j.Command.Programs, cert.ProfileName())
	})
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
		a.LocalChecks = j.LocalChecks
	}
	return a, err
}

// resultIfComplete returns the result for a host whose certificates are all installed and verified.
// It returns nil if the join still has work to do.
func (j *Join) resultIfComplete(ctx context.Context, h *hostState, c *change) (*Result, error) {
	if h.hasUnfinishedJoin || len(c.renew) > 0 {
		return nil, nil //nolint:nilnil // a nil result means that the join must continue
	}
	a, err := j.loadAgent()
	if err != nil {
		return nil, err
	}
	j.fetchMissingSecrets(ctx, a)
	result, err := buildResult(ctx, a, h.renewer)
	if err != nil || result.incomplete {
		return nil, err
	}
	result.AlreadyJoined = true
	result.Kept = c.kept
	return result, nil
}

// fetchMissingSecrets restores secrets that the host has deleted, as after a ban that was lifted. A failure
// does not fail the join, because the secret's status shows it.
func (j *Join) fetchMissingSecrets(ctx context.Context, a *agent.Agent) {
	if !slices.ContainsFunc(a.State().Secrets, func(s secrets.Status) bool { return len(s.Keys) == 0 }) {
		return
	}
	if _, err := a.FetchSecrets(ctx); err != nil {
		j.Log.Debug("cannot fetch the missing secrets", "error", err)
	}
}

// buildResult probes the services, and builds the result of a join.
func buildResult(ctx context.Context, a *agent.Agent, r *renewer) (*Result, error) {
	status, err := a.Health(ctx)
	if err != nil {
		return nil, err
	}
	result := &Result{Host: status.Host, Unverified: status.Unverified, Secrets: status.Secrets, SystemRoots: status.SystemRoots, RenewalUnit: r.name()}
	result.incomplete = slices.ContainsFunc(status.Alarms, func(a agent.Alarm) bool { return a.Certificate == program.Trust })
	result.Profiles = map[string]string{}
	result.Observed = map[string]observed.State{}
	for _, c := range status.Certificates {
		result.Observed[c.Name] = c.Observed
		result.Unverified = append(result.Unverified, unservedNames(c, status.Alarms)...)
		if c.Config.Profile == config.General && c.Profile != c.Name {
			result.Profiles[c.Name] = c.Profile
		}
		result.Certificates = append(result.Certificates, c.Certificate)
	}
	return result, nil
}

// unservedNames returns an entry if a certificate is in use, but not for all of its names.
func unservedNames(c agent.Certificate, alarms []agent.Alarm) []install.UnverifiedCertificate {
	i := slices.IndexFunc(alarms, func(a agent.Alarm) bool { return a.Kind == agent.AlarmNotServed && a.Certificate == c.Name })
	if i < 0 || c.Observed != observed.InUse {
		return nil
	}
	return []install.UnverifiedCertificate{{Certificate: c.Name, Reason: alarms[i].Reason}}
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
