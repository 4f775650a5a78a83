// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"os"
	"path/filepath"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/shared/keylimestate"
)

// restartIMALogs makes the verifier ask each host for its whole IMA log. It would otherwise continue at the
// backup's position, in the log of a boot that may have ended. Recorded failures are in other columns.
const restartIMALogs = "UPDATE verifiermain SET boottime = 0, next_ima_ml_entry = 0, pcr10 = NULL"

// pauseHostPolicies marks each healthy host with attest_programs as one that the verifier has given up on. Its
// saved policy lacks the packages that it has installed since. The controller updates and checks the policy, and only
// then adds the Keylime agent again. The numbers are Keylime's state FAILED, and those in which it resumes polling.
const pauseHostPolicies = `UPDATE verifiermain SET operational_state = 7, last_event_id = 'internal.verifier.not_reachable',
	meta_data = json_set(meta_data, '$.restored', json('true'))
	WHERE operational_state IN (1, 3, 4, 5, 6) AND last_event_id IS NULL AND meta_data LIKE '%"` + keylimestate.HostPolicyPrefix + `%'`

// PlaceKeylime restores the settings and databases of Keylime's servers, which must be stopped. It does nothing
// the second time.
func PlaceKeylime(ctx context.Context, m backup.Machine) error {
	p, err := requireProgress(m)
	if err != nil {
		return err
	}
	if p.HasKeylime || p.IsInPlace || p.Manifest.Keylime == nil {
		return nil
	}
	if err := placeGroup(m, backup.KeylimeSettings, m.Path("/")); err != nil {
		return err
	}
	dir := m.Path(backup.RestoredDataDir)
	if p.Manifest.KeylimeTag() == "" {
		p.note("Keylime's servers did not run under Podman, so install them as before. Their databases are in %s.", backup.RestoredDataDir)
	} else if dir, err = m.KeylimeDataDir(ctx); err != nil {
		return err
	}
	if err := placeDatabases(ctx, m, dir); err != nil {
		return err
	}
	p.HasKeylime = true
	return p.save(m)
}

func placeDatabases(ctx context.Context, m backup.Machine, dir string) error {
	// SQLite would apply the journal of the new servers' empty database to the restored one.
	journals, _ := filepath.Glob(filepath.Join(dir, "*.sqlite-*")) // the pattern is valid
	for _, journal := range journals {
		if err := os.Remove(journal); err != nil {
			return err
		}
	}
	// Keylime protects its databases only by the mode of their directory.
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := placeGroup(m, backup.KeylimeData, dir); err != nil {
		return err
	}
	name, err := m.VerifierDatabaseName()
	if err != nil {
		return err
	}
	verifier := filepath.Join(dir, name)
	if _, err := os.Stat(verifier); os.IsNotExist(err) {
		return nil
	}
	if _, err := backup.RunSQL(ctx, verifier, restartIMALogs+";"+pauseHostPolicies); err != nil {
		return err
	}
	return backup.UseWriteAheadLog(ctx, verifier)
}
