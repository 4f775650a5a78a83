// SPDX-License-Identifier: Apache-2.0

//go:build long

package boot_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"funlab.casa/omen/internal/install/generation"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/testutil/must"
)

// liveDir returns the path, as seen from outside the container, of the directory with Keylime's
// certificates.
func (h *testHost) liveDir() string { return filepath.Join(h.container.RootDir(), keylime.LiveDir) }

// simulateTornRenewal puts the disk in the state that a power loss during the last renewal would
// leave. The live directory has the new key, but the previous certificate.
func (h *testHost) simulateTornRenewal() {
	h.T.Helper()
	storeDir := filepath.Join(h.container.RootDir(), "var/lib/omen-agent", keylime.SetName)
	generations, err := filepath.Glob(filepath.Join(storeDir, "gen-*"))
	must.OK(h.T, err)
	slices.Sort(generations)
	if len(generations) < 2 {
		h.T.Fatalf("no previous generation in %v", generations)
	}
	var numbers [2]int
	for i, dir := range generations[len(generations)-2:] {
		_, err := fmt.Sscanf(filepath.Base(dir), "gen-%d", &numbers[i])
		must.OK(h.T, err)
	}
	previous := generation.NameOf(numbers[0])
	current := filepath.Join(storeDir, generation.CurrentName)
	must.OK(h.T, os.Remove(current))
	must.OK(h.T, os.Symlink(previous, current))
	journal := fmt.Sprintf(`{"version":%d,"from":%d,"to":%d,"adopted":%d,"services":["%s"]}`,
		record.JournalVersion, numbers[0], numbers[1], record.None, keylime.Agent)
	must.OK(h.T, os.WriteFile(filepath.Join(storeDir, record.JournalName), []byte(journal), 0o600))
	chain, err := os.ReadFile(filepath.Join(storeDir, previous, "agent.crt"))
	must.OK(h.T, err)
	must.OK(h.T, os.WriteFile(filepath.Join(h.liveDir(), "agent.crt"), chain, 0o644)) // the existing owner and mode are kept
}
