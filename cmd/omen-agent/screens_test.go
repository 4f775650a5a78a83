// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	goldenfile "funlab.casa/omen/internal/testutil/golden"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/termtest"
	"funlab.casa/omen/internal/util/termcolor"
)

// TestGoldenScreens records the main screens as a terminal of 80 columns shows them.
func TestGoldenScreens(t *testing.T) {
	expiry := time.Date(2026, 12, 27, 12, 0, 0, 0, time.UTC)
	serial := strings.Repeat("4f:", 19) + "4f"
	renewed := &agent.Outcome{Host: "bao", Restarted: []string{"keylime-verifier"}, Certificates: []install.Certificate{
		{Name: "verifier", Serial: serial, NotAfter: expiry},
		{Name: "verifier-client", Serial: serial, NotAfter: expiry},
	}}
	findings := []finding{
		{Certificate: "verifier-client", Check: "installed", OK: true, Detail: "valid until " + formatTime(expiry)},
		{Certificate: "verifier", Check: "client without certificate refused", OK: true},
		{Certificate: "verifier", Check: "service runs", Detail: "keylime_verifier.service has failed"},
	}
	profiles := []programInfo{
		{Word: "docker-registry", Unit: "docker-registry.service", Folder: "/etc/ssl/omen/docker-registry"},
		{Word: "shop", Folder: "/etc/shop/tls", File: "/etc/omen-agent/agent.toml"},
	}
	for name, show := range map[string]func(io.Writer){
		"renew":    func(w io.Writer) { printOutcome(w, renewed) },
		"verify":   func(w io.Writer) { printFindings(w, findings) },
		"profiles": func(w io.Writer) { printPrograms(w, profiles) },
	} {
		screen := termtest.Capture(t, "dumb", "", func(w io.Writer) {
			must.OK(t, termcolor.PrintJSONOrTable(w, false, name, func(w io.Writer, _ string) { show(w) }))
		})
		goldenfile.Check(t, "screen-"+name+".golden", screen, *update)
	}
}
