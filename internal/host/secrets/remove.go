// SPDX-License-Identifier: Apache-2.0

package secrets

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/util/safefs"
)

// HandleLoginError removes all secrets if OpenBao has rejected this host as disabled. A host is
// disabled after a quarantine, a removal or a TPM replacement.
//
// A host that is merely unknown to OpenBao keeps its secrets, because OpenBao may have been
// restored from an older snapshot. No failure extends the [GracePeriod].
func (m *Manager) HandleLoginError(loginErr error) {
	m.RevokeIfOverdue()
	switch rule := step.RuleOf(loginErr); rule {
	case attest.RuleHostDisabled:
		m.RevokeAll("OpenBao refused this host: " + string(rule))
	case attest.RuleHostUnknown, attest.RulePending:
		records := m.Agent.LoadState().Secrets
		for _, secret := range m.Config.Secrets {
			if m.mayHaveSecret(secret.Name) && !records[secret.Name].Refused { // do not overwrite the record of a failed removal
				failure := m.Agent.DescribeFailure(loginErr)
				failure.Message = fmt.Sprintf("secret %s is kept but not updated, because OpenBao does not know this host (%s)", secret.Name, rule)
				m.saveRecord(secret.Name, Record{Failure: failure, inconclusive: true})
			}
		}
	}
}

// RevokeAll removes all secrets because OpenBao no longer trusts this host, and records the reason.
func (m *Manager) RevokeAll(reason string) {
	record := Record{Missing: reason, Refused: true, Read: m.Now()}
	if err := m.RemoveAll(); err != nil {
		record.Failure = m.Agent.DescribeFailure(fmt.Errorf("cannot remove secrets: %w", err))
	}
	for _, secret := range m.Config.Secrets {
		m.saveRecord(secret.Name, record)
	}
}

// RemoveAll removes the files and sealed copies of all secrets, including those of earlier configurations.
func (m *Manager) RemoveAll() error {
	names, err := m.storedNames()
	if err == nil && len(names) == 0 && !m.InUse() {
		return nil
	}
	return m.withSecretsLock(context.Background(), func() error { return m.removeExcept(nil) })
}

// RemoveUnconfigured removes the secrets that agent.toml no longer names.
func (m *Manager) RemoveUnconfigured(ctx context.Context) error {
	if !m.InUse() {
		return nil
	}
	return m.withSecretsLock(ctx, func() error {
		if m.Superseded() {
			return nil
		}
		return m.removeUnconfiguredLocked()
	})
}

// removeUnconfiguredLocked records which [[secret]] tables are in effect, and removes all other
// secrets. The caller must hold the secrets lock.
func (m *Manager) removeUnconfiguredLocked() error {
	tables := fingerprint(m.Config)
	if m.Agent.LoadState().SecretTables != tables {
		m.Agent.UpdateState(func(state *State) {
			state.SecretTables = tables
			maps.DeleteFunc(state.Secrets, func(name string, _ Record) bool { return !containsSecret(m.Config.Secrets, name) })
		})
	}
	return m.removeExcept(m.Config.Secrets)
}

// mayHaveSecret reports whether this host has a sealed copy or files of a secret. It returns true if in doubt.
func (m *Manager) mayHaveSecret(name string) bool {
	return statedir.MayExist(m.copyPath(name)) || statedir.MayExist(m.progressPath(name))
}

// storedNames returns the names of the secrets that have a sealed copy or a progress file. It
// ignores other entries in the secrets directory. On a host without secrets, those may belong to a
// certificate named "secrets", which uses the same directory.
func (m *Manager) storedNames() ([]string, error) {
	names, copiesErr := statedir.List(m.copiesDir())
	files, progressErr := statedir.List(filepath.Join(m.Root, config.SecretsDir))
	for _, file := range files {
		name := strings.TrimSuffix(file[1:], ".json")
		if file == progressFileName(name) && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	names = slices.DeleteFunc(names, func(name string) bool { return !report.ValidName(name) })
	return names, errors.Join(copiesErr, progressErr)
}

// removeExcept removes all secrets that are not in keep. If keep is empty, it also removes the
// parent directories. The caller must hold the secrets lock.
func (m *Manager) removeExcept(keep []config.Secret) error {
	names, err := m.storedNames()
	for _, name := range names { // continue after an error, to remove as many secrets as possible
		if !containsSecret(keep, name) {
			removeErr := m.remove(name)
			err = errors.Join(err, removeErr)
		}
	}
	if err != nil || len(keep) > 0 {
		return err
	}
	_ = os.Remove(filepath.Join(m.Root, config.SecretsDir)) // succeeds only if the directory is empty
	return os.RemoveAll(m.copiesDir())
}

func containsSecret(secrets []config.Secret, name string) bool {
	return slices.ContainsFunc(secrets, func(s config.Secret) bool { return s.Name == name })
}

// remove deletes the sealed copy and the files of a secret. The caller must hold the secrets lock.
//
// It deletes the files even if it cannot delete the copy, for example on a read-only disk. The
// progress file then marks the secret as removed, so that the copy is not restored.
func (m *Manager) remove(name string) error {
	if !m.mayHaveSecret(name) {
		return nil
	}
	copyErr := m.removeCopy(name)
	parent, err := safefs.Open(m.Root, config.SecretsDir)
	if errors.Is(err, fs.ErrNotExist) {
		return copyErr
	}
	if err != nil {
		return errors.Join(copyErr, err)
	}
	defer parent.Close()
	filesErr := parent.RemoveFlatDir(name)
	if copyErr != nil || filesErr != nil {
		progressErr := m.updateProgress(name, func(p *deliveryProgress) { *p = deliveryProgress{Removed: true} })
		return errors.Join(copyErr, filesErr, progressErr)
	}
	m.Log.Info("secret removed", "secret", name)
	return parent.Remove(progressFileName(name))
}
