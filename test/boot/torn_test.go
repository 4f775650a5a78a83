// SPDX-License-Identifier: Apache-2.0

//go:build long

package boot_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"funlab.casa/omen/install/generation"
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/internal/testutil/must"
)

// laidDir is where Keylime's certificates lie, inside.
func (m *machine) laidDir() string { return filepath.Join(m.container.Root(), keylime.LaidDir) }

// tear leaves the disk as a power cut does in the middle of the last renewal: its key is in
// place, and the certificate of before.
func (m *machine) tear() {
	m.T.Helper()
	sets := filepath.Join(m.container.Root(), "var/lib/omen-agent", keylime.SetName)
	all, err := filepath.Glob(filepath.Join(sets, "gen-*"))
	must.OK(m.T, err)
	slices.Sort(all)
	if len(all) < 2 {
		m.T.Fatalf("there is no set before: %v", all)
	}
	var numbers [2]int
	for at, set := range all[len(all)-2:] {
		_, err := fmt.Sscanf(filepath.Base(set), "gen-%d", &numbers[at])
		must.OK(m.T, err)
	}
	before := generation.NameOf(numbers[0])
	current := filepath.Join(sets, generation.CurrentName)
	must.OK(m.T, os.Remove(current))
	must.OK(m.T, os.Symlink(before, current))
	journal := fmt.Sprintf(`{"version":%d,"from":%d,"to":%d,"adopted":%d,"services":["%s"]}`,
		record.JournalVersion, numbers[0], numbers[1], record.None, keylime.Agent)
	must.OK(m.T, os.WriteFile(filepath.Join(sets, record.JournalName), []byte(journal), 0o600))
	chain, err := os.ReadFile(filepath.Join(sets, before, "agent.crt"))
	must.OK(m.T, err)
	must.OK(m.T, os.WriteFile(filepath.Join(m.laidDir(), "agent.crt"), chain, 0o644)) // owner and mode stay
}
