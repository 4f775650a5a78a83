// SPDX-License-Identifier: Apache-2.0

// Package golden compares text with golden files, which record the interfaces that users and
// stored data depend on. Start with [Check].
package golden

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/testutil/must"
)

const updateCommand = "go test ./cmd/omen ./cmd/omen-agent ./plugin ./test/compat/formats -run TestGolden -update"

// Check fails the test if got differs from the file testdata/name. If update is true, it writes
// the file first. Callers pass their -update flag.
func Check(t *testing.T, name, got string, update bool) {
	t.Helper()
	path := filepath.Join("testdata", name)
	if update {
		must.OK(t, os.WriteFile(path, []byte(got), 0o600))
	}
	want, err := os.ReadFile(path)
	must.OK(t, err)
	if diff := cmp.Diff(strings.Split(string(want), "\n"), strings.Split(got, "\n")); diff != "" {
		t.Errorf("%s differs (-want +got):\n%s\nA removed or changed line can break users. If the change is compatible, run:\n%s",
			path, diff, updateCommand)
	}
}
