// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"log/slog"
	"os"

	"funlab.casa/omen/install/service"
	"funlab.casa/omen/install/unitfile"
)

// Unit keeps the unit of this process in step with agent.toml. The sandbox of a process is fixed at
// its start, by the configuration that systemd had read then.
type Unit struct {
	States    func(ctx context.Context, names []string) ([]service.State, error)
	ReadAgain func(ctx context.Context) error
	Restart   func(ctx context.Context, name string) error // does not wait for it
	Log       *slog.Logger

	findMissing func(environment []string) []string // nil: Follow has seen this configuration
}

// Use goes on with another configuration. lacking returns what that needs and a process with such
// an environment was not given.
func (u *Unit) Use(findMissing func(environment []string) []string) { u.findMissing = findMissing }

// Follow reloads systemd if units or agent.toml have changed, and restarts this process if its sandbox
// lacks something. It acts once for each configuration, and only in the unit's main process.
func (u *Unit) Follow(ctx context.Context) {
	findMissing := u.findMissing
	if u.findMissing = nil; findMissing == nil {
		return
	}
	if err := u.sync(ctx, findMissing); err != nil {
		u.Log.Warn("cannot have systemd read agent.toml again", "error", err, "remedy", "systemctl daemon-reload && systemctl restart "+unitfile.Agent)
	}
}

func (u *Unit) sync(ctx context.Context, findMissing func([]string) []string) error {
	missing := findMissing(os.Environ())
	unit, err := u.ownUnitState(ctx)
	if err != nil || unit == nil || !unit.Stale && len(missing) == 0 {
		return err
	}
	if err := u.ReadAgain(ctx); err != nil || len(missing) == 0 {
		return err
	}
	if unit, err = u.ownUnitState(ctx); err != nil || unit == nil {
		return err
	}
	if stillMissing := findMissing(unit.Environment); len(stillMissing) > 0 {
		u.Log.Warn("the unit does not give what agent.toml needs: systemd did not run omen-agent-generator", "missing", stillMissing)
		return nil
	}
	u.Log.Info("restarting: agent.toml needs more than this process was given", "missing", missing)
	if err := u.Restart(ctx, unit.Name); err != nil {
		return err
	}
	sleep(ctx, minAttemptInterval) // the restart ends it
	return nil
}

// ownUnitState is the agent's unit, nil where this process is not its main one.
func (u *Unit) ownUnitState(ctx context.Context) (*service.State, error) {
	states, err := u.States(ctx, []string{unitfile.Agent})
	if err != nil || len(states) == 0 || int(states[0].PID) != os.Getpid() {
		return nil, err
	}
	return &states[0], nil
}
