// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"
	"syscall"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/shared/config"
)

func TestCheckUnused(t *testing.T) {
	const unused, inUse, unknown = "unused", "in use", "unknown"
	unit := config.Service{Unit: "shop.service"}
	unitIs := func(state string) serviceFacts { return serviceFacts{unit: service.State{Active: state}} }
	probed := func(err error) serviceFacts { return serviceFacts{probe: &install.Finding{Err: err}} }
	for _, tc := range []struct {
		name         string
		service      config.Service
		facts        serviceFacts
		isUnverified bool
		want         string
	}{
		{name: "no configured service", want: unused},
		{name: "stopped unit", service: unit, facts: unitIs("inactive"), want: unused},
		{name: "failed unit", service: unit, facts: unitIs("failed"), want: unused},
		{name: "running unit without a probe", service: unit, facts: unitIs("active"), want: unknown},
		{name: "unit in an unknown state", service: unit, want: unknown},
		{name: "reload command without a probe", service: config.Service{Reload: []string{"/bin/true"}}, want: unknown},
		{name: "certificate is served", service: unit, facts: probed(nil), want: inUse},
		{name: "another certificate is served", service: unit, facts: probed(&probe.WrongLeafError{}), want: unused},
		{name: "closed port", service: unit, facts: probed(syscall.ECONNREFUSED), want: unused},
		{name: "closed port that was never verified", service: unit, facts: probed(syscall.ECONNREFUSED), isUnverified: true, want: unknown},
		{name: "probe times out", service: unit, facts: probed(context.DeadlineExceeded), want: unknown},
	} {
		t.Run(tc.name, func(t *testing.T) {
			err := checkUnused(&config.Certificate{Profile: config.General, Service: tc.service}, tc.facts, tc.isUnverified)
			got := inUse
			switch {
			case err == nil:
				got = unused
			case errors.Is(err, ErrMayBeInUse):
				got = unknown
			}
			if got != tc.want {
				t.Errorf("got %s (%v), want %s", got, err, tc.want)
			}
		})
	}
}
