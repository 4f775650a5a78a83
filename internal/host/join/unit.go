// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"errors"

	"funlab.casa/omen/install/service"
	"funlab.casa/omen/install/unitfile"
	"funlab.casa/omen/internal/util/errhint"
)

// A renewer is omen-agent.service, which renews when this host has joined. Where systemd
// does not run it is nil, and does nothing.
type renewer struct {
	unit          service.Controller
	initialState  string   // its ActiveState
	unitsToEnable []string // units that belong to each boot

	started bool // begin has started the unit with the new agent.toml
}

// findRenewer looks for the unit before anything depends on it.
func findRenewer(ctx context.Context) (*renewer, error) {
	states, err := service.States(ctx, []string{unitfile.Agent, unitfile.Unseal})
	if err != nil || len(states) == 0 {
		return nil, err
	}
	if load := states[0].Load; load != "loaded" {
		return nil, errhint.Errorf("install the package omen-agent; if the unit is masked: systemctl unmask "+unitfile.Agent+" && systemctl unmask --runtime "+unitfile.Agent,
			"%s, which renews the certificates, is %s", unitfile.Agent, load)
	}
	r := &renewer{initialState: states[0].Active}
	for _, s := range states {
		if s.Load == "loaded" {
			r.unitsToEnable = append(r.unitsToEnable, s.Name)
		}
	}
	r.unit, err = service.Find(ctx, service.Spec{Root: "/", Unit: unitfile.Agent})
	return r, err
}

// name is that of the unit, "" where nothing renews by systemd.
func (r *renewer) name() string {
	if r == nil {
		return ""
	}
	return unitfile.Agent
}

func (r *renewer) close() {
	if r != nil && r.unit != nil {
		r.unit.Close()
	}
}

// stop stops a unit that runs, or tries to, with the agent.toml of before: two agents do
// not install at a time.
func (r *renewer) stop(ctx context.Context) error {
	if r == nil || !r.started && (r.initialState == "inactive" || r.initialState == "failed") {
		return nil
	}
	return r.unit.Stop(ctx)
}

// restore has the unit as it was, with the agent.toml of before.
func (r *renewer) restore(ctx context.Context) error {
	err := service.ReadAgain(ctx)
	if r == nil || r.initialState == "inactive" || r.initialState == "failed" {
		return err
	}
	if restartErr := r.unit.Restart(ctx); r.initialState == "active" {
		err = errors.Join(err, restartErr) // one that did not start before us does not start after us
	}
	return err
}

// startAndEnable has the unit renew from here on, and after each boot. Its sandbox is made of
// agent.toml, which systemd has to read first.
func (r *renewer) startAndEnable(ctx context.Context) error {
	if r == nil {
		return nil
	}
	if err := service.ReadAgain(ctx); err != nil {
		return err
	}
	r.started = true // a unit that fails to start is restarted by systemd
	if err := r.unit.Restart(ctx); err != nil {
		return err
	}
	return service.Enable(ctx, r.unitsToEnable)
}
