// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"errors"
	"time"
)

// RunOutside runs a command like a reload command: as root and outside of omen-agent's sandbox. It
// waits for at most two minutes. If an earlier call left the same command running, RunOutside first
// waits for that run and discards its result.
func RunOutside(ctx context.Context, root string, command []string) error {
	r := Reload{Command: command}
	if err := r.Await(ctx, root, reloadWaitTimeout); err != nil {
		return err
	}
	_ = r.Outcome(ctx, root) // discard the result of any earlier run
	err := r.run(ctx, root)
	if !errors.As(err, new(*UnfinishedError)) {
		return err
	}
	if err := r.Await(ctx, root, time.Minute); err != nil {
		return err
	}
	return r.Outcome(ctx, root)
}
