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

	lacking func(environment []string) []string // nil: Follow has seen this configuration
}

// Use goes on with another configuration. lacking returns what that needs and a process with such
// an environment was not given.
func (u *Unit) Use(lacking func(environment []string) []string) { u.lacking = lacking }

// Follow reloads systemd if units or agent.toml have changed, and restarts this process if its sandbox
// lacks something. It acts once for each configuration, and only in the unit's main process.
func (u *Unit) Follow(ctx context.Context) {
	lacking := u.lacking
	if u.lacking = nil; lacking == nil {
		return
	}
	if err := u.follow(ctx, lacking); err != nil {
		u.Log.Warn("cannot have systemd read agent.toml again", "error", err, "remedy", "systemctl daemon-reload && systemctl restart "+unitfile.Agent)
	}
}

func (u *Unit) follow(ctx context.Context, lacking func([]string) []string) error {
	missing := lacking(os.Environ())
	own, err := u.own(ctx)
	if err != nil || own == nil || !own.Stale && len(missing) == 0 {
		return err
	}
	if err := u.ReadAgain(ctx); err != nil || len(missing) == 0 {
		return err
	}
	if own, err = u.own(ctx); err != nil || own == nil {
		return err
	}
	if still := lacking(own.Environment); len(still) > 0 {
		u.Log.Warn("the unit does not give what agent.toml needs: systemd did not run omen-agent-generator", "missing", still)
		return nil
	}
	u.Log.Info("restarting: agent.toml needs more than this process was given", "missing", missing)
	if err := u.Restart(ctx, own.Name); err != nil {
		return err
	}
	pause(ctx, atLeast) // the restart ends it
	return nil
}

// own is the agent's unit, nil where this process is not its main one.
func (u *Unit) own(ctx context.Context) (*service.State, error) {
	states, err := u.States(ctx, []string{unitfile.Agent})
	if err != nil || len(states) == 0 || int(states[0].PID) != os.Getpid() {
		return nil, err
	}
	return &states[0], nil
}
