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

// A found is this host as the join finds it.
type found struct {
	place    *place
	renewer  *renewer
	now      *present
	stage    stage
	document []byte // by which it joined, or began to

	unfinished bool // an earlier join was killed, or could not be rolled back
}

// find reads the host, and changes nothing but for making the folder of agent.toml. With lock it
// waits for other joins first, and keeps them out until the result is closed.
func (j *Join) find(ctx context.Context, lock bool) (*found, error) {
	p, err := openPlace(j.Config, j.Log)
	if err != nil {
		return nil, err
	}
	h := &found{place: p}
	if lock {
		err = p.lock(ctx, lockTimeout)
	}
	if err == nil {
		h.now, err = p.readPresent(j.Config)
	}
	if err == nil {
		h.stage, h.document, err = p.standing()
	}
	if err == nil {
		h.unfinished, err = p.hasWorkFiles()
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

func (h *found) close() {
	h.renewer.close()
	h.place.close()
}

// settle completes the first join of an approved host, and starts automatic renewal. If that fails,
// it rolls the join back.
func (j *Join) settle(ctx context.Context, h *found) (*Joined, error) {
	sets, err := new(install.Installer).Sets()
	if err != nil {
		return nil, err
	}
	done, err := j.begin(ctx, h)
	if err != nil {
		rollbackErr := j.takeBack(ctx, h)
		return nil, h.rolledBack(err, rollbackErr, sets)
	}
	// The host works now, and finish removes what a rollback needs.
	if err := j.enableKeylime(ctx); err != nil {
		return nil, unfinished(err)
	}
	if err := h.place.finish(); err != nil {
		return nil, unfinished(err)
	}
	return done, nil
}

func (j *Join) begin(ctx context.Context, h *found) (*Joined, error) {
	if err := h.renewer.rest(ctx); err != nil {
		return nil, err
	}
	if h.stage != joining {
		if err := h.place.commit(); err != nil {
			return nil, err
		}
	}
	a, err := j.renewed(ctx)
	if err != nil {
		return nil, err
	}
	done, err := describe(a, h.renewer)
	if err != nil {
		return nil, err
	}
	return done, h.renewer.begin(ctx)
}

// complete applies a plan to a host that has already joined, and installs all its certificates. If
// that fails, it restores the previous files. The service keeps the old agent.toml until the end.
func (j *Join) complete(ctx context.Context, h *found, p *plan) (*Joined, error) {
	previous, err := h.prepareUpdate(p)
	if err != nil {
		return nil, untouched(err)
	}
	var a *agent.Agent
	err = h.update(p)
	if err == nil {
		a, err = j.renewed(ctx)
	}
	if err != nil {
		rollbackErr := h.revert(previous)
		if a != nil {
			j.reportAgain(ctx)
		}
		return nil, h.rolledBack(err, rollbackErr, previous.sets)
	}
	if err := h.renewer.begin(ctx); err != nil {
		return nil, unfinished(err)
	}
	if err := j.enableKeylime(ctx); err != nil {
		return nil, unfinished(err)
	}
	if err := h.place.in(tidy); err != nil {
		return nil, unfinished(err)
	}
	return describe(a, h.renewer)
}

// enableKeylime enables Keylime's units. It runs after the last step that can cause a rollback.
func (j *Join) enableKeylime(ctx context.Context) error {
	a, err := j.agent()
	if err != nil {
		return err
	}
	return a.EnableKeylime(ctx)
}

// reportAgain replaces the report of a renewal that was rolled back. If this fails, the service
// corrects the report at its next check-in.
func (j *Join) reportAgain(ctx context.Context) {
	if a, err := j.agent(); err == nil {
		_, _ = a.Report(ctx)
	}
}

// update puts a plan in force. The document is last, so that the same line continues after a kill.
func (h *found) update(p *plan) error {
	if err := h.retireRoots(p); err != nil {
		return err
	}
	err := h.draft(p, nil)
	if err == nil && p.text != h.now.text {
		err = h.place.commit()
	}
	if err == nil {
		err = h.record(p.source)
	}
	return err
}

func (h *found) record(document []byte) error {
	return h.place.write(map[string]string{documentName: string(document)}, 0)
}

// renewed has everything installed that the agent.toml in its place names. All of it, though
// some may be there: else the service would renew it again for a new agent.toml.
func (j *Join) renewed(ctx context.Context) (*agent.Agent, error) {
	a, err := j.agent()
	if err != nil {
		return nil, err
	}
	if err := a.PrepareKeylime(ctx); err != nil {
		return nil, err
	}
	defer j.Watch(a)()
	err = j.patiently(ctx, "no certificates yet; trying again", func() error {
		outcome, err := a.Renew(ctx, nil)
		if outcome != nil && j.hasAll(a.Config(), outcome.Renewed) && !isAboutTrust(err) { // the fleet may have taken another program away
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

func isAboutTrust(err error) bool {
	step, is := errors.AsType[*agent.StepError](err)
	return is && step.Certificate == program.Trust
}

// hasAll reports whether the certificates of all programs of the line are among these.
func (j *Join) hasAll(c *config.Config, names []string) bool {
	var renewed present
	for _, one := range c.Certificates {
		if slices.Contains(names, one.Name) {
			renewed.profiles = append(renewed.profiles, one.ProfileName())
		}
	}
	return renewed.keeps(j.Line.Words...)
}

// agent is that of the agent.toml in its place.
func (j *Join) agent() (*agent.Agent, error) {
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

// already describes this host if all its certificates are installed and proven, else it returns nil.
func (j *Join) already(h *found) (*Joined, error) {
	if h.unfinished {
		return nil, nil //nolint:nilnil // the earlier join has to be completed
	}
	a, err := j.agent()
	if err != nil {
		return nil, err
	}
	done, err := describe(a, h.renewer)
	if err != nil || done.incomplete {
		return nil, err
	}
	done.Already = true
	return done, nil
}

// describe says how a host stands whose agent.toml this agent has.
func describe(a *agent.Agent, r *renewer) (*Joined, error) {
	s, err := a.Status()
	if err != nil {
		return nil, err
	}
	done := &Joined{Host: s.Host, Doubts: s.Doubts, Secrets: s.Secrets, SystemRoots: s.SystemRoots, Renewer: r.name()}
	done.incomplete = s.Unproven || slices.ContainsFunc(s.Alarms, func(a agent.Alarm) bool { return a.Certificate == program.Trust })
	for _, c := range s.Certificates {
		done.Certificates = append(done.Certificates, c.Certificate)
		done.incomplete = done.incomplete || c.Serial == ""
	}
	return done, nil
}

// before are the marks that say what this host has of an earlier agent, for takeBack.
func before() (map[string]string, error) {
	marks := map[string]string{}
	for name, path := range map[string]string{homelessName: install.DefaultStateDir, firstName: filepath.Join(install.DefaultStateDir, "state")} {
		_, err := os.Stat(path)
		if errors.Is(err, fs.ErrNotExist) {
			marks[name] = ""
		} else if err != nil {
			return nil, err
		}
	}
	sets, err := new(install.Installer).Sets()
	if len(sets) == 0 {
		marks[bareName] = ""
	}
	return marks, err
}
