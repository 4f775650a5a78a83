// SPDX-License-Identifier: Apache-2.0

package secrets

import (
	"cmp"
	"context"
	"errors"
	"os"
	"time"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/config"
)

// readTimeout limits the total time for reading all secrets. It is shorter than the lock timeout,
// so that other processes do not give up waiting for the secrets lock.
const readTimeout = 45 * time.Second

// Login gives [Manager.Sync] access to OpenBao and the TPM after the agent has logged in.
type Login struct {
	Client   *bao.Client
	Session  *bao.Session
	TPM      TPM
	Versions *VersionCache

	// Reseal forces every secret to be sealed again, even if it has not changed. Renewals set it, so
	// that the sealed copies pick up current and announced PCR values.
	Reseal bool
}

// SyncResult holds the errors of [Manager.Sync].
type SyncResult struct {
	Err       error // all failures, joined
	ResealErr error // why a sealed copy could not be updated to the new PCR policy
}

// Sync brings every configured secret up to date, and removes secrets that are no longer
// configured. It holds the secrets lock while it reads from OpenBao, so that no process can
// overwrite a newer value with an older value.
func (m *Manager) Sync(ctx context.Context, login Login) SyncResult {
	var result SyncResult
	err := m.withSecretsLock(ctx, func() error {
		if m.Superseded() {
			return errors.New("another omen-agent command used different [[secret]] tables, and this process has not reloaded agent.toml yet")
		}
		// Run each step even if an earlier step fails, so that secrets are delivered even if the
		// disk is read-only.
		mkdirErr := os.MkdirAll(m.copiesDir(), 0o700)
		removeErr := m.removeUnconfiguredLocked()
		result = m.syncAll(ctx, login)
		return errors.Join(mkdirErr, removeErr, ctx.Err())
	})
	if err != nil && ctx.Err() == nil { // failures of individual secrets are already logged
		m.Log.Warn("cannot update the secrets", "error", err)
	}
	return SyncResult{Err: errors.Join(result.Err, err), ResealErr: cmp.Or(result.ResealErr, err)}
}

// A syncer holds the state of one call to [Manager.Sync].
type syncer struct {
	*Manager
	reader    *reader
	writer    *writer
	resealErr error // most recent failure to reseal a previous value
}

// syncAll updates every secret. The failure of one secret does not stop the others.
func (m *Manager) syncAll(ctx context.Context, login Login) SyncResult {
	readCtx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	s := &syncer{Manager: m, reader: m.newReader(login), writer: m.newWriter(login)}
	var errs []error
	for _, secret := range m.Config.Secrets {
		if ctx.Err() == nil {
			errs = append(errs, s.syncSecret(ctx, readCtx, &secret))
		}
	}
	return SyncResult{Err: errors.Join(errs...), ResealErr: s.resealErr}
}

// syncSecret reads one secret, and then stores or removes it. The host keeps the previous value if
// OpenBao gives no usable response.
func (s *syncer) syncSecret(ctx, readCtx context.Context, secret *config.Secret) error {
	name := secret.Name
	values, kvPath, err := s.reader.read(readCtx, name)
	if lostErr := s.reader.checkLost(name, kvPath, values, err); lostErr != nil {
		err = lostErr
	}
	if err == nil {
		err = s.reader.checkNotOlder(name, kvPath, values)
	}
	record := Record{Path: kvPath, Read: s.Now()}
	baoErr, requestFailed := errors.AsType[*bao.Error](err)
	switch {
	case err == nil:
		record.Mount = s.reader.mountOf(name)
		record.Created = creationTime(values, record.Read)
		err = s.writer.store(ctx, secret, values)
	case isAbsentOrDenied(err):
		record.Missing = err.Error()
		err = step.Wrap(step.Install, "", s.remove(name))
		if err != nil { // keep the old path and mount, so that the next attempt retries the removal
			record.Path = s.reader.previous[name].Path
			record.Mount = s.reader.previous[name].Mount
		}
	case requestFailed:
		record.inconclusive = true
		record.Transient = !baoErr.Permanent()
	case errors.Is(err, errLost), errors.Is(err, errOlderValue):
		record.inconclusive = true
		record.IsOnlyCopy = true
		err = step.Wrap(step.Check, "", err)
	case errors.Is(err, errMountReplaced), errors.Is(err, bao.ErrNotKV2):
		record.inconclusive = true
		err = step.Wrap(step.Check, "", err)
	default:
		record.Mount = s.reader.mountOf(name)
		record.Created = s.reader.lastCreated(name, kvPath)
		err = step.Wrap(step.Check, "", err)
	}
	if err != nil && record.Missing == "" {
		if sealErr := s.writer.resealPrevious(ctx, secret); sealErr != nil {
			s.Log.Warn("cannot reseal the last value of a secret", "secret", name, "error", sealErr)
			s.resealErr = wrapSecretError(name, step.Wrap(step.Key, "", sealErr))
		}
	}
	err = wrapSecretError(name, err)
	record.Failure = s.describeFailure(err)
	if ctx.Err() == nil {
		s.saveRecord(name, record)
	}
	return err
}
