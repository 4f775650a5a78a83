// SPDX-License-Identifier: Apache-2.0

package secrets

import (
	"context"
	"errors"
	"slices"

	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/config"
)

// NeedsRestore reports whether any secret has a sealed copy but lacks its files, as after a reboot.
func (m *Manager) NeedsRestore() bool {
	return slices.ContainsFunc(m.Config.Secrets, m.needsRestore)
}

// needsRestore reports whether a secret has a sealed copy, but missing or half-written files. It
// returns true if in doubt, so that Restore runs and reports the error.
func (m *Manager) needsRestore(secret config.Secret) bool {
	if !statedir.MayExist(m.copyPath(secret.Name)) {
		return false
	}
	p, exists, _ := m.readProgress(secret.Name)
	return !p.Removed && (!exists || p.Writing || len(m.listFiles(&secret)) == 0)
}

// Restore recreates missing files from the sealed copies, and returns the names of the restored
// secrets. It does not use the network.
//
// The caller sets servicesStarted if services may already have started without the files. The next
// call to [Manager.ReloadServices] then reloads those services.
func (m *Manager) Restore(ctx context.Context, unsealer Unsealer, servicesStarted bool) (names []string, err error) {
	err = m.withSecretsLock(ctx, func() (err error) {
		copies := m.newCopyReader(unsealer)
		for _, secret := range m.Config.Secrets {
			if !m.needsRestore(secret) {
				continue
			}
			restoreErr := wrapSecretError(secret.Name, m.restoreSecret(ctx, copies, &secret, servicesStarted))
			err = errors.Join(err, restoreErr)
			if restoreErr == nil {
				names = append(names, secret.Name)
			}
		}
		return err
	})
	return names, err
}

// restoreSecret writes the files of a secret from its sealed copy. It schedules a reload of the
// service if servicesStarted is set, or if this is not the first write since boot.
func (m *Manager) restoreSecret(ctx context.Context, copies *copyReader, secret *config.Secret, servicesStarted bool) error {
	p, writtenBefore, err := m.readProgress(secret.Name)
	if err != nil {
		return step.Wrap(step.Install, "", err)
	}
	if p.Removed {
		return step.Wrap(step.Install, "", errors.New("it was removed, so its sealed copy is not used"))
	}
	value, err := copies.read(ctx, secret)
	if err != nil {
		return step.Wrap(step.Key, "", err)
	}
	err = m.writeFiles(value, m.copyDigest(value), servicesStarted || writtenBefore)
	if err == nil && !writtenBefore {
		err = m.updateProgress(secret.Name, func(p *deliveryProgress) { p.AwaitsLogin = true })
	}
	return step.Wrap(step.Install, "", err)
}
