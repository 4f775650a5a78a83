// SPDX-License-Identifier: Apache-2.0

//go:build long || keylimeagent || vm

package quickstart

import (
	"context"
	"fmt"
	"regexp"
	"time"

	"funlab.casa/omen/internal/testutil/wait"
)

// runAndMatch runs a command and checks that it exits with code and that its output matches each
// pattern. It returns the last submatch of the last pattern.
func (h *debianHost) runAndMatch(code, command string, patterns ...string) (group string) {
	h.t.Helper()
	output := h.mustRun(command + " 2>&1; [ $? = " + code + " ]")
	for _, pattern := range patterns {
		found := regexp.MustCompile("(?m)" + pattern).FindStringSubmatch(output)
		if found == nil {
			h.t.Fatalf("%s# %s does not print %q:\n%s", h.name, command, pattern, output)
		}
		group = found[len(found)-1]
	}
	return group
}

// tryRun runs a command that may fail. It rejoins output lines that were wrapped for the terminal.
func (h *debianHost) tryRun(command string) (output string, ok bool) {
	h.t.Helper()
	ctx, cancel := context.WithTimeout(h.t.Context(), 5*time.Minute)
	defer cancel()
	raw, err := h.Run(ctx, "bash", "-c", ". /root/.profile; cd; "+command)
	return regexp.MustCompile(`\n {14,}`).ReplaceAllString(string(raw), " "), err == nil
}

// runUntil runs a command repeatedly until done accepts its result, and returns the last output.
func (h *debianHost) runUntil(command string, done func(output string, ok bool) bool) (output string) {
	h.t.Helper()
	wait.ForSuccess(h.t, 3*time.Minute, func(context.Context) error {
		var ok bool
		output, ok = h.tryRun(command)
		if !done(output, ok) {
			return fmt.Errorf("%s# %s: the last output was:\n%s", h.name, command, output[max(0, len(output)-3000):])
		}
		return nil
	})
	return output
}
