// SPDX-License-Identifier: Apache-2.0

// Package installtest installs certificates with [install.Deliver], for the tests of other packages.
package installtest

import (
	"context"
	"errors"
	"testing"

	"funlab.casa/omen/install"
)

// Install delivers items, and returns the delivery's error.
func Install(t *testing.T, installer *install.Installer, items ...install.Item) error {
	return deliver(t.Context(), installer, items, install.Switched, func() {})
}

// Interrupt installs the files of items and then abandons the delivery, like a process that exits before
// it restarts any service.
func Interrupt(t *testing.T, installer *install.Installer, items ...install.Item) {
	t.Helper()
	type exit struct{}
	defer func() {
		if cause := recover(); cause != nil && cause != (exit{}) {
			panic(cause)
		}
	}()
	err := deliver(t.Context(), installer, items, install.Switched, func() { panic(exit{}) })
	t.Fatalf("the files were not installed: %v", err)
}

// RollBack installs items, calls beforeProbe, and then fails the probe. The rollback must succeed.
func RollBack(t *testing.T, installer *install.Installer, beforeProbe func(), items ...install.Item) {
	t.Helper()
	failure := errors.New("simulated probe failure")
	ctx, cancel := context.WithCancelCause(t.Context())
	defer cancel(nil)
	err := deliver(ctx, installer, items, install.Probing, func() {
		beforeProbe()
		cancel(failure)
	})
	if err == nil || err.Error() != failure.Error() {
		t.Fatalf("got %v, want only the %v", err, failure)
	}
}

// deliver calls act when the delivery reaches stage.
func deliver(ctx context.Context, installer *install.Installer, items []install.Item, stage install.Stage, act func()) error {
	deliveries, err := install.Deliver(ctx, []install.Order{{Installer: installer, Items: items}}, func(reached install.Stage) {
		if reached == stage {
			act()
		}
	})
	if err != nil {
		return err
	}
	return deliveries[0].Err
}
