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

func TestClosedPortHintNamesSealedKeyOnlyWithoutUnit(t *testing.T) {
	reload := config.Service{Action: config.ActionReload, Reload: []string{"/usr/bin/docker"}}
	for name, tc := range map[string]struct {
		key                 string
		service             config.Service
		isKnown, blamesBoot bool
	}{
		"reload command":  {key: "sealed", service: reload, blamesBoot: true},
		"automatic key":   {key: "auto", service: reload, blamesBoot: true},
		"plain key":       {key: "file", service: reload},
		"key in the TPM":  {key: "tpm", service: reload},
		"no action":       {key: "sealed", service: config.Service{Action: config.ActionNone}, blamesBoot: true},
		"unit, no action": {key: "sealed", service: config.Service{Action: config.ActionNone, Unit: "web"}},
		"unit":            {key: "sealed", service: config.Service{Action: config.ActionReload, Unit: "web"}, isKnown: true},
		"signal":          {key: "file", service: config.Service{Action: config.ActionReload, PIDFile: "/run/web.pid", Program: "web"}, isKnown: true},
	} {
		c := &config.Certificate{Profile: config.General, Key: tc.key, Service: tc.service}
		if got := hasKnownProcess(c); got != tc.isKnown {
			t.Errorf("%s: the process is known: %t", name, got)
		}
		if hint := notListeningHint(c); strings.Contains(hint, `key = "file"`) != tc.blamesBoot {
			t.Errorf("%s: the hint is %q", name, hint)
		}
	}
}
