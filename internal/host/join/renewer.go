// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"errors"

	"funlab.casa/omen/internal/keylime/keylimeguard"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/system/unitfile"
	"funlab.casa/omen/internal/util/errhint"
)

// A renewer controls omen-agent.service, which renews the certificates after the host has joined.
// On a host without systemd the renewer is nil, and its methods have no effect.
type renewer struct {
	unit          service.Controller
	initialState  string   // the unit's ActiveState before the join
	unitsToEnable []string // units to enable so that they start at boot
	disabledUnits []string // those of unitsToEnable that were disabled before the join

	startAttempted bool // whether startAndEnable has tried to start the unit
}

// findRenewer looks up omen-agent.service, so that a missing or masked unit is reported before the
// join changes anything. It returns nil if systemd is not running.
func findRenewer(ctx context.Context) (*renewer, error) {
	states, err := service.States(ctx, []string{unitfile.Agent, unitfile.Unseal})
	if err != nil || len(states) == 0 {
		return nil, err
	}
	if load := states[0].Load; load != "loaded" {
		return nil, errhint.Errorf("install the package omen-agent. If the unit is masked, run: systemctl unmask "+unitfile.Agent+" && systemctl unmask --runtime "+unitfile.Agent,
			"%s, which renews the certificates, is %s", unitfile.Agent, load)
	}
	r := &renewer{initialState: states[0].Active}
	for _, s := range states {
		if s.Load != "loaded" {
			continue
		}
		r.unitsToEnable = append(r.unitsToEnable, s.Name)
		if !s.Enabled {
			r.disabledUnits = append(r.disabledUnits, s.Name)
		}
	}
	r.unit, err = keylimeguard.FindService(ctx, service.Spec{Root: "/", Unit: unitfile.Agent})
	return r, err
}

// name returns the name of the unit, or "" on a host without systemd.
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

// wasDown reports whether the unit was inactive or failed before the join.
func (r *renewer) wasDown() bool {
	return r.initialState == "inactive" || r.initialState == "failed"
}

// stop stops the unit if it is running or trying to start, so that it does not install certificates
// at the same time as the join.
func (r *renewer) stop(ctx context.Context) error {
	if r == nil {
		return nil
	}
	if r.wasDown() && !r.startAttempted {
		return nil
	}
	return r.unit.Stop(ctx)
}

// restore reloads systemd and restarts the unit, so that it uses the agent.toml that is now on
// disk. It skips the restart if the unit was initially inactive or failed.
func (r *renewer) restore(ctx context.Context) error {
	err := service.DaemonReload(ctx)
	if r == nil || r.wasDown() {
		return err
	}
	restartErr := r.unit.Restart(ctx)
	if r.initialState == "active" {
		// Report the error only if the unit was active. A unit that could not start before the join
		// is not expected to start now.
		err = errors.Join(err, restartErr)
	}
	return err
}

// startAndEnable enables the unit at boot and restarts it, in that order, because the daemon raises an
// alarm if its unit is disabled. It reloads systemd first, because the unit's sandbox is generated from
// agent.toml.
func (r *renewer) startAndEnable(ctx context.Context) error {
	if r == nil {
		return nil
	}
	if err := service.DaemonReload(ctx); err != nil {
		return err
	}
	err := r.enableAndRestart(ctx)
	if err == nil {
		return nil
	}
	for _, name := range r.disabledUnits {
		disableErr := disableUnit(context.WithoutCancel(ctx), name)
		err = errors.Join(err, disableErr)
	}
	return err
}

// enableAndRestart may leave units enabled if it fails.
func (r *renewer) enableAndRestart(ctx context.Context) error {
	if err := service.Enable(ctx, r.unitsToEnable); err != nil {
		return err
	}
	// Mark the unit as started before the restart, because systemd keeps retrying a unit that fails
	// to start.
	r.startAttempted = true
	return r.unit.Restart(ctx)
}
