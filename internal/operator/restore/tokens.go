// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/safefs"
)

const maxTokenSize = 4096

// A jobToken is the token of one of the machine's jobs, as omen-setup creates it.
type jobToken struct {
	file, policy     string
	hasDefaultPolicy bool
}

var jobTokens = []jobToken{{backup.SnapshotTokenFile, "omen-backup", true}, {backup.StatusTokenFile, "omen-status", false}}

// isCredential reports whether a file of the archive has a key or token, which a thief of the machine has too.
func isCredential(name string) bool {
	return backup.IsKeyFile(name) || slices.ContainsFunc(jobTokens, func(job jobToken) bool { return job.file == name })
}

// replaceTokens gives the jobs new tokens, and revokes those of the backup. omen-setup creates any that is missing.
func (r *Restore) replaceTokens(bao *openbao.Client) error {
	if r.Backup.ArchivePath == "" {
		return r.revokeJobTokensOfSnapshot(bao)
	}
	for _, job := range jobTokens {
		if err := r.replaceToken(bao, job); err != nil {
			return fmt.Errorf("replace the token in %s: %w", job.file, err)
		}
	}
	return nil
}

func (r *Restore) replaceToken(bao *openbao.Client, job jobToken) error {
	text, err := readArchived(r.Machine, job.file)
	saved := strings.TrimSpace(string(text))
	if err != nil || saved == "" {
		return err
	}
	old := bao.LookUpToken(saved)
	if old == nil {
		return bao.Err()
	}
	created := bao.WithNamespace(old.Namespace).CreateJobToken(job.policy, job.hasDefaultPolicy)
	if err := bao.Err(); err != nil {
		return err
	}
	if err := os.MkdirAll(r.Path(backup.ConfigDir), 0o700); err != nil {
		return err
	}
	if err := safefs.WriteFileSynced(r.Path(job.file), []byte(created), 0o600); err != nil {
		return err
	}
	if saved == r.secrets.password || slices.Contains(old.Policies, "root") {
		r.note("%s had an administrator's token, which stays valid. Revoke it if the machine may be in other hands.", job.file)
		return nil
	}
	r.note("The jobs have new tokens. Copies of the old ones no longer work.")
	if err := r.progress.save(r.Machine); err != nil { // a later run would not find the token
		return err
	}
	bao.RevokeToken(*old)
	return bao.Err()
}

// revokeJobTokensOfSnapshot cannot tell the lost machine's tokens from those of other machines.
func (r *Restore) revokeJobTokensOfSnapshot(bao *openbao.Client) error {
	for _, token := range bao.PeriodicTokens() {
		policies := lists.Subtract(token.Policies, "default")
		isJob := func(job jobToken) bool { return slices.Equal(policies, []string{job.policy}) }
		if slices.ContainsFunc(jobTokens, isJob) {
			r.note(`The earlier tokens of Omen's jobs no longer work. Run "omen-setup protect" on each other machine that checks the fleet.`)
			bao.RevokeToken(token)
		}
	}
	return bao.Err()
}
