// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/system/unitfile"
)

// Sync must reload systemd if agent.toml has changed. It must restart the daemon only if the new
// process would get the missing privileges, and must act only once per configuration. The tests in
// test/systemd cover this with a real systemd.
func TestUnitSyncerSync(t *testing.T) {
	for name, tc := range map[string]struct {
		stale, sandboxIncomplete, hasGenerator, notMainProcess bool
		want                                                   []string
	}{
		"nothing has changed":    {hasGenerator: true},
		"only the unit is stale": {stale: true, hasGenerator: true, want: []string{"read"}},
		"sandbox is incomplete":  {stale: true, sandboxIncomplete: true, hasGenerator: true, want: []string{"read", "restart"}},
		"the first agent.toml":   {sandboxIncomplete: true, hasGenerator: true, want: []string{"read", "restart"}},
		"there is no generator": {
			sandboxIncomplete: true, want: []string{"read"},
		},
		"another unit runs it": {stale: true, sandboxIncomplete: true, hasGenerator: true, notMainProcess: true},
	} {
		var calls []string
		var log bytes.Buffer
		reloaded := false
		ctx, cancel := context.WithCancel(t.Context())
		u := &UnitSyncer{
			UnitStates: func(context.Context, []string) ([]service.State, error) {
				state := service.State{Name: unitfile.Agent, PID: uint32(os.Getpid()), Stale: tc.stale && !reloaded}
				if tc.notMainProcess {
					state.PID = 1
				}
				if reloaded && tc.hasGenerator {
					state.Environment = []string{"given"}
				}
				return []service.State{state}, nil
			},
			DaemonReload: func(context.Context) error {
				reloaded = true
				calls = append(calls, "read")
				return nil
			},
			Restart: func(context.Context, string) error {
				calls = append(calls, "restart")
				cancel()
				return nil
			},
			Log: slog.New(slog.NewTextHandler(&log, nil)),
		}
		u.SetRequirements(func(environment []string) []string {
			if tc.sandboxIncomplete && !slices.Contains(environment, "given") {
				return []string{"signals"}
			}
			return nil
		})
		u.Sync(ctx)
		u.Sync(ctx)
		cancel()
		if !slices.Equal(calls, tc.want) {
			t.Errorf("%s: %v, not %v", name, calls, tc.want)
		}
		if warned := strings.Contains(log.String(), "level=WARN"); warned == tc.hasGenerator {
			t.Errorf("%s: log: %s", name, log.String())
		}
	}
}

func TestUnitSyncerDoesNotRestartInDoubt(t *testing.T) {
	own := []service.State{{PID: uint32(os.Getpid()), Environment: []string{"given"}}}
	for name, tc := range map[string]struct {
		before, after       []service.State // states before and after systemd is reloaded
		stateErr, reloadErr error
		wantRestart         bool
	}{
		"no failure":    {before: own, after: own, wantRestart: true},
		"no systemd":    {},
		"unknown state": {before: own, after: own, stateErr: io.EOF},
		"reload fails":  {before: own, after: own, reloadErr: io.EOF},
		"unit is gone":  {before: own},
	} {
		ctx, cancel := context.WithCancel(t.Context())
		states := tc.before
		u := &UnitSyncer{
			UnitStates: func(context.Context, []string) ([]service.State, error) { return states, tc.stateErr },
			DaemonReload: func(context.Context) error {
				states = tc.after
				return tc.reloadErr
			},
			Restart: func(context.Context, string) error {
				cancel()
				return nil
			},
			Log: slog.New(slog.DiscardHandler),
		}
		err := u.sync(ctx, func(environment []string) []string {
			if slices.Contains(environment, "given") {
				return nil
			}
			return []string{"signals"}
		})
		if restarted := ctx.Err() != nil; restarted != tc.wantRestart {
			t.Errorf("%s: restarted: %t, %v", name, restarted, err)
		}
		cancel()
	}
}
