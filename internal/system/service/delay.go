// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"os"
	"path"
	"slices"

	"funlab.casa/omen/internal/system/unitfile"
	"funlab.casa/omen/internal/util/sleep"
)

// IsDelayed reports whether the service is a Keylime agent that has yet to start, because the host has just booted.
func IsDelayed(ctx context.Context, c Controller) bool {
	u, isUnit := c.(*Unit)
	if !isUnit || !DelayLasts() {
		return false
	}
	properties, err := u.properties(ctx)
	return err == nil && isDelayed(properties)
}

// DelayLasts reports whether this host is delaying its Keylime agent.
func DelayLasts() bool {
	_, err := os.Stat(unitfile.DelayMarker)
	return err == nil
}

func isDelayed(properties map[string]any) bool {
	isDelayDropIn := func(file string) bool { return path.Base(file) == unitfile.DelayDropIn }
	return properties["ActiveState"] == "inactive" && slices.ContainsFunc(propertyPaths(properties["DropInPaths"]), isDelayDropIn) && DelayLasts()
}

// awaitDelay waits until systemd no longer skips the unit's start jobs. If the delay does not end in time, the
// caller finds that the unit has not started.
func (u *Unit) awaitDelay(ctx context.Context) {
	if !IsDelayed(ctx, u) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, unitfile.DelayTime+jobSlack)
	defer cancel()
	defer ReportProgress(ctx, u)()
	for DelayLasts() {
		if !sleep.For(ctx, jobPollInterval) {
			return
		}
	}
}
