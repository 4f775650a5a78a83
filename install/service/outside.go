// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"errors"
	"time"
)

// RunOutside runs a command as a reload command is run: as root, outside of our sandbox. It waits for
// two minutes at most. A run that an earlier call has left behind is awaited first, and does not count.
func RunOutside(ctx context.Context, root string, command []string) error {
	r := Reload{Command: command}
	if err := r.Await(ctx, root, reloadWaitTimeout); err != nil {
		return err
	}
	_ = r.Outcome(ctx, root) // of that earlier run
	err := r.run(ctx, root)
	if !errors.As(err, new(*UnfinishedError)) {
		return err
	}
	if err := r.Await(ctx, root, time.Minute); err != nil {
		return err
	}
	return r.Outcome(ctx, root)
}
