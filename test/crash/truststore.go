// SPDX-License-Identifier: Apache-2.0

package crash

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/system/truststore"
	"funlab.casa/omen/internal/util/safefs"
)

// trustJournalPath is the path of the trustJournal file, relative to a host's root.
const trustJournalPath = "/var/lib/trust-journal"

// trustJournal implements truststore.Journal with a file that lists one name per line.
type trustJournal struct {
	path    string
	pending []string
}

// Pending returns the names from the last call to Note.
func (j *trustJournal) Pending() []string { return j.pending }

// Note replaces the file atomically, or removes it if nothing is pending.
func (j *trustJournal) Note(pending []string) error {
	j.pending = pending
	if len(pending) == 0 {
		return safefs.IgnoreNotExist(os.Remove(j.path))
	}
	return safefs.WriteFileSynced(j.path, []byte(strings.Join(pending, "\n")), 0o600)
}

// updateTrustStore makes req.Roots the only managed roots in the host's trust store.
func (req Request) updateTrustStore(ctx context.Context) error {
	roots, err := keypair.ParseCertificates([]byte(req.Roots))
	if err != nil {
		return err
	}
	journal := &trustJournal{path: filepath.Join(req.Root, trustJournalPath)}
	data, err := os.ReadFile(journal.path)
	if safefs.IgnoreNotExist(err) != nil {
		return err
	}
	journal.pending = strings.Fields(string(data))
	return truststore.Store{Root: req.Root, Run: runTrustCommand}.Sync(ctx, roots, journal)
}

func runTrustCommand(ctx context.Context, command []string) error {
	output, err := exec.CommandContext(ctx, command[0], command[1:]...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w: %s", command[0], err, output)
	}
	return nil
}
