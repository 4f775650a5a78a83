// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"errors"
	"fmt"
	"testing"
)

func TestUnitStatus(t *testing.T) {
	for _, tc := range []struct {
		active, job string
		want        Activity
	}{
		{"active", "", Running},
		{"reloading", "reload", Running},
		{"refreshing", "", Running},
		{"active", "restart", Running}, // a restart job is queued
		{"active", "stop", Stopped},    // during a shutdown
		{"activating", "", Starting},   // waiting for RestartSec=
		{"activating", "start", Starting},
		{"activating", "stop", Stopped},
		{"inactive", "start", Starting}, // at boot, ordered after omen-agent
		{"deactivating", "restart", Starting},
		{"failed", "start", Starting},
		{"failed", "", Failed},
		{"inactive", "", Stopped},
		{"deactivating", "stop", Stopped},
		{"maintenance", "", Stopped}, // systemd is cleaning the unit's directories
	} {
		got := unitStatus(map[string]any{"ActiveState": tc.active, "UnitFileState": "enabled"}, tc.job)
		if got != (Status{Activity: tc.want, Enabled: true}) {
			t.Errorf("%s with job %q: %+v", tc.active, tc.job, got)
		}
	}
}

var _ = map[Untouched]bool{} // Untouched must stay comparable for API compatibility

// aliveOnlyController is a third-party Controller without a Status method.
type aliveOnlyController struct {
	Untouched
	err error
}

func (c aliveOnlyController) Alive(context.Context) error { return c.err }

// statusController is a third-party Controller with a Status method.
type statusController struct{ aliveOnlyController }

func (statusController) Status(context.Context) (Status, error) {
	return Status{Activity: Failed, Enabled: true}, nil
}

func TestStatusWithoutUnit(t *testing.T) {
	errQuery := errors.New("query failed")
	for _, tc := range []struct {
		controller Controller
		want       Status
		err        error
	}{
		{Untouched{}, Status{}, nil},
		{&ReloadOnly{}, Status{}, nil},
		{aliveOnlyController{}, Status{Activity: Running}, nil},
		{aliveOnlyController{err: fmt.Errorf("it: %w", ErrNotRunning)}, Status{Activity: Stopped}, nil},
		{aliveOnlyController{err: errQuery}, Status{}, errQuery},
		{statusController{}, Status{Activity: Failed, Enabled: true}, nil},
	} {
		if got, err := StatusOf(t.Context(), tc.controller); got != tc.want || !errors.Is(err, tc.err) {
			t.Errorf("%T: %+v, %v", tc.controller, got, err)
		}
	}
}
