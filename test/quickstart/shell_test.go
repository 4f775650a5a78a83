// SPDX-License-Identifier: Apache-2.0

//go:build long || keylimeagent

package quickstart

import (
	"context"
	"errors"
	"regexp"
	"time"

	"funlab.casa/omen/internal/testutil/wait"
)

// says wants a line to end with this code, and to print something for each pattern. It returns the
// group of the last one.
func (m *machine) says(code, line string, patterns ...string) (group string) {
	m.t.Helper()
	said := m.types(line + " 2>&1; [ $? = " + code + " ]")
	for _, pattern := range patterns {
		found := regexp.MustCompile("(?m)" + pattern).FindStringSubmatch(said)
		if found == nil {
			m.t.Fatalf("%s# %s does not say %q:\n%s", m.name, line, pattern, said)
		}
		group = found[len(found)-1]
	}
	return group
}

// tries types a line that may fail. Lines that were broken for the terminal are joined again.
func (m *machine) tries(line string) (said string, ok bool) {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), 5*time.Minute)
	defer cancel()
	output, err := m.Run(ctx, "bash", "-c", ". /root/.profile; cd; "+line)
	return regexp.MustCompile(`\n {14,}`).ReplaceAllString(string(output), " "), err == nil
}

// awaits types a line until its result is as wanted.
func (m *machine) awaits(line string, wanted func(said string, ok bool) bool) (said string) {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), 3*time.Minute)
	defer cancel()
	var ok bool
	if wait.Poll(ctx, func(context.Context) error {
		if said, ok = m.tries(line); !wanted(said, ok) {
			return errors.New("not yet")
		}
		return nil
	}) != nil {
		m.t.Fatalf("%s# %s is not as expected:\n%s", m.name, line, said[max(0, len(said)-3000):])
	}
	return said
}
