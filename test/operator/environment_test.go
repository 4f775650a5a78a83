// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/fleettest"
)

// variables holds each test's environment variables by the test's name, because parallel tests share the process's.
// A subtest also has those of its parents.
var (
	variablesMu sync.Mutex
	variables   = map[string][]string{}
)

func setenv(t testing.TB, name, value string) {
	variablesMu.Lock()
	defer variablesMu.Unlock()
	if variables[t.Name()] == nil {
		t.Cleanup(func() {
			variablesMu.Lock()
			defer variablesMu.Unlock()
			delete(variables, t.Name())
		})
	}
	variables[t.Name()] = append(variables[t.Name()], name+"="+value)
}

// environ returns the test's environment, in which the last entry for a name counts.
func environ(t testing.TB) []string {
	variablesMu.Lock()
	defer variablesMu.Unlock()
	entries := os.Environ()
	parts := strings.Split(t.Name(), "/")
	for i := range parts {
		entries = append(entries, variables[strings.Join(parts[:i+1], "/")]...)
	}
	return entries
}

func getenv(t testing.TB, name string) string {
	for _, entry := range slices.Backward(environ(t)) {
		if value, found := strings.CutPrefix(entry, name+"="); found {
			return value
		}
	}
	return ""
}

// newFleet creates a fleet, and makes the test's commands act as its operator.
func newFleet(t testing.TB) *fleettest.Fleet {
	t.Helper()
	return newFleetOn(t, server)
}

func newFleetOn(t testing.TB, s *fleettest.Server) *fleettest.Fleet {
	t.Helper()
	f := s.NewParallelFleet(t)
	for name, value := range f.Variables {
		setenv(t, name, value)
	}
	return f
}

func newCommand(t *testing.T, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Env = environ(t)
	return cmd
}

// connect returns a client like that of the test's commands.
func connect(t testing.TB) *openbao.Client {
	return openbao.ConnectToHost(t.Context(), "127.0.0.1", getenv(t, "BAO_ADDR"), getenv(t, "BAO_CACERT")).
		WithToken(getenv(t, "BAO_TOKEN")).WithNamespace(getenv(t, "BAO_NAMESPACE"))
}
