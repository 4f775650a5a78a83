// SPDX-License-Identifier: Apache-2.0

package report

// Backup describes the backup of a machine that has Keylime's servers, but no OpenBao.
type Backup struct {
	State       BackupState `json:"state"`
	KeyID       string      `json:"key_id,omitempty"` // names the key in OpenBao that decrypts the backups
	HasLowSpace bool        `json:"low_space,omitempty"`
	// HasFailedTest is set if a restore's test of the alert or the copy has failed.
	HasFailedTest bool `json:"failed_test,omitempty"`
}

// BackupState says whether the machine's backup works.
type BackupState string

// The possible states of a backup.
const (
	BackupSaved   BackupState = "saved"
	BackupOff     BackupState = "off"
	BackupFailed  BackupState = "failed"
	BackupOverdue BackupState = "overdue"
	BackupUnknown BackupState = "unknown"
)

// invalid accepts an unknown state, which a newer omen-agent may send.
func (b *Backup) invalid() bool {
	if b == nil {
		return false
	}
	hasInvalidKey := b.KeyID != "" && !namePattern.MatchString(b.KeyID)
	return hasInvalidKey || !namePattern.MatchString(string(b.State))
}
