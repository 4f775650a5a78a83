// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/cenkalti/backoff/v5"

	"funlab.casa/omen/internal/util/safefs"
)

// RestoredDataDir gets the databases of Keylime servers that a restore cannot install.
const RestoredDataDir = "/var/lib/keylime-from-backup"

// UseWriteAheadLog turns on SQLite's write-ahead log for a database, whose server may be running. Without that log,
// a copy locks out every writer. The verifier waits only five seconds, and then stops polling the host.
func UseWriteAheadLog(ctx context.Context, database string) error {
	if hasWriteAheadLog(database) {
		return nil
	}
	// While another process writes, SQLite refuses this change without waiting for the lock.
	change := func() (string, error) {
		mode, err := RunSQL(ctx, database, "PRAGMA journal_mode = WAL")
		if err != nil && !strings.Contains(err.Error(), "database is locked") {
			return "", backoff.Permanent(err)
		}
		return mode, err
	}
	_, err := backoff.Retry(ctx, change, backoff.WithBackOff(backoff.NewConstantBackOff(20*time.Millisecond)), backoff.WithMaxElapsedTime(time.Minute))
	if err != nil {
		return fmt.Errorf("turn on the write-ahead log: %w", err)
	}
	return nil
}

// hasWriteAheadLog reads the version for writers in the database's header. It returns false after an error.
func hasWriteAheadLog(database string) bool {
	const versionOffset, versionWithLog = 18, 2
	header, _ := safefs.ReadFile(database, versionOffset+1) // returns the beginning of a longer file
	return len(header) > versionOffset && header[versionOffset] == versionWithLog
}

// ownsDatabase reports whether omen-setup has set up or restored a database. A site's own database may be on
// NFS, or be copied without its log, so only the site may change it.
func (m Machine) ownsDatabase(file, dataDir string) bool {
	if m.HasKeylimeFromSetup() && filepath.Dir(file) == dataDir {
		return true
	}
	resolved, err := filepath.EvalSymlinks(file)
	return err == nil && filepath.Dir(resolved) == m.Path(RestoredDataDir)
}

// PrepareVerifierDatabase turns on the write-ahead log of a verifier that omen-setup has set up or restored. If
// any other verifier's database lacks that log, it returns the database's path.
func (m Machine) PrepareVerifierDatabase(ctx context.Context) (unprepared string, err error) {
	file, dataDir, err := m.findVerifierDatabase(ctx)
	if err != nil || file == "" || hasWriteAheadLog(file) {
		return "", err
	}
	if !m.ownsDatabase(file, dataDir) {
		return file, nil
	}
	return "", UseWriteAheadLog(ctx, file)
}
