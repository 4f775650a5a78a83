// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/shared/config"
)

func testPortOfServiceWithoutUnit(t *testing.T) {
	t.Helper()
	h := newWebHost(t)
	settings, _, _ := strings.Cut(h.certs["web"], "[certificate.service]")
	h.setCertificate("web", settings+fmt.Sprintf("[certificate.service]\nreload = [%q]\nprobe = %q", h.installTestBinary("omen-doctor-reload"), freeAddress(t)))
	h.wantResult("ports", Problem, "nothing is listening there for the certificate web")
}

func TestProcessIsKnownOnlyByUnitOrPIDFile(t *testing.T) {
	for name, tc := range map[string]struct {
		service config.Service
		isKnown bool
	}{
		"reload command":  {service: config.Service{Action: config.ActionReload, Reload: []string{"/usr/bin/docker"}}},
		"no action":       {service: config.Service{Action: config.ActionNone}},
		"unit, no action": {service: config.Service{Action: config.ActionNone, Unit: "web"}},
		"unit":            {service: config.Service{Action: config.ActionReload, Unit: "web"}, isKnown: true},
		"signal":          {service: config.Service{Action: config.ActionReload, PIDFile: "/run/web.pid", Program: "web"}, isKnown: true},
	} {
		if got := hasKnownProcess(&config.Certificate{Profile: config.General, Service: tc.service}); got != tc.isKnown {
			t.Errorf("%s: the process is known: %t", name, got)
		}
	}
}
