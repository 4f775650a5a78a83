// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"io"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/termtest"
)

func TestTerminalGetsSentencesUnlessLogIsWanted(t *testing.T) {
	logTo := func(w io.Writer, c cli, command string) {
		log := c.newInvocation(t.Context(), command, io.Discard, w).log
		log.Info("service reloaded", "service", "nginx.service", "took", 5)
		log.With("set", "web").Warn("cannot renew", "error", errors.New("disk\x1b full"), "hint", "free some space", "event", "x")
	}
	defaults := cli{LogLevel: "info", LogFormat: "auto"}
	const want = "Service reloaded (nginx.service).\nwarning: cannot renew (set web): disk\ufffd full\n  hint: free some space\n"
	if got := termtest.Capture(t, "dumb", "", func(w io.Writer) { logTo(w, defaults, "renew") }); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
	var piped strings.Builder
	logTo(&piped, defaults, "renew")
	for name, got := range map[string]string{
		"pipe":   piped.String(),
		"daemon": termtest.Capture(t, "dumb", "", func(w io.Writer) { logTo(w, defaults, "run") }),
		"debug":  termtest.Capture(t, "dumb", "", func(w io.Writer) { logTo(w, cli{LogLevel: "debug", LogFormat: "auto"}, "renew") }),
		"text":   termtest.Capture(t, "dumb", "", func(w io.Writer) { logTo(w, cli{LogLevel: "info", LogFormat: "text"}, "renew") }),
	} {
		if !strings.Contains(got, `level=INFO msg="service reloaded" service=nginx.service took=5`) {
			t.Errorf("%s: %s", name, got)
		}
	}
}

func TestTerminalShowsUnverifiedCertificateOnce(t *testing.T) {
	for command, isLogged := range map[string]bool{"join <url> <hash> <profile>": false, "unseal": true} {
		got := termtest.Capture(t, "dumb", "", func(w io.Writer) {
			log := (&cli{LogLevel: "info", LogFormat: "auto"}).newInvocation(t.Context(), command, io.Discard, w).log
			log.Info("started")
			log.Warn(unverifiedMessage)
		})
		if strings.Contains(got, unverifiedMessage) != isLogged {
			t.Errorf("%s: %q", command, got)
		}
	}
}
