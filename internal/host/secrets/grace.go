// SPDX-License-Identifier: Apache-2.0

package secrets

import (
	"context"
	"slices"
	"time"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/shared/config"
)

// GracePeriod limits how long a host keeps its secrets if it is restricted at its first login after a
// boot. Such a host was probably just switched off, and Keylime has had no chance to attest it yet. The
// same holds after a restore that has lost one of its secrets, because the backup may have an old restriction.
//
// The period is stored in the progress files and measured with [Manager.Uptime], so neither a restart
// of omen-agent nor a change of the wall clock affects it.
const GracePeriod = 2 * time.Hour

// KeepOrRevoke handles a restricted login. It keeps the secrets during the [GracePeriod], and otherwise
// removes them like [Manager.RevokeAll]. It reports whether it has kept them.
func (m *Manager) KeepOrRevoke(session *bao.Session, reason string) (kept bool) {
	followsRestore := m.hasUnnoticedLoss(session)
	err := m.withSecretsLock(context.Background(), func() (err error) {
		kept, err = m.startGracePeriod(followsRestore)
		return err
	})
	if err != nil {
		m.Log.Warn("cannot record how long to keep the secrets", "error", err)
	}
	if !kept {
		m.RevokeAll(reason)
	}
	return kept
}

// startGracePeriod starts the period at the first login after a boot or a restore, and reports whether it is
// running. The caller must hold the secrets lock.
func (m *Manager) startGracePeriod(followsRestore bool) (isRunning bool, err error) {
	names, err := m.storedNames()
	if err != nil {
		return false, err
	}
	for _, name := range names {
		p, exists, err := m.readProgress(name)
		if err != nil {
			return false, err
		}
		followsBoot := p.AwaitsLogin || !exists // without a progress file, the secret has not been unsealed yet
		if followsBoot || (followsRestore && p.KeepUntil == 0) {
			if err := m.setDeadline(name, m.Uptime()+GracePeriod); err != nil {
				return false, err
			}
		}
		if m.remainingGrace(name) == 0 {
			return false, nil
		}
	}
	return len(names) > 0, nil
}

// setDeadline records a login, and the uptime at which to remove a secret. Zero means never. The caller
// must hold the secrets lock.
func (m *Manager) setDeadline(name string, deadline time.Duration) error {
	parent, err := m.openParentDir() // creates the directory of the progress file
	if err != nil {
		return err
	}
	defer parent.Close()
	return m.updateProgress(name, func(p *deliveryProgress) {
		p.AwaitsLogin = false
		p.KeepUntil = deadline
	})
}

// remainingGrace returns how much of the grace period is left for a secret, or 0 if it is not running.
func (m *Manager) remainingGrace(name string) time.Duration {
	p, _, _ := m.readProgress(name) // on error, p is zero
	if p.KeepUntil == 0 {
		return 0
	}
	return max(0, p.KeepUntil-m.Uptime())
}

// CancelGracePeriod handles a login that is not restricted. The secrets lose their deadline, and a
// later restriction during this boot removes them at once.
func (m *Manager) CancelGracePeriod() {
	for _, secret := range m.Config.Secrets {
		p, _, err := m.readProgress(secret.Name)
		if p.AwaitsLogin || p.KeepUntil != 0 {
			err = m.withSecretsLock(context.Background(), func() error { return m.setDeadline(secret.Name, 0) })
		}
		if err != nil {
			m.Log.Warn("cannot record that this host is not restricted", "secret", secret.Name, "error", err)
		}
	}
}

// RevokeIfOverdue removes all secrets if the grace period has run out. It does not use the network.
func (m *Manager) RevokeIfOverdue() {
	if slices.ContainsFunc(m.Config.Secrets, m.isOverdue) {
		m.RevokeAll("OpenBao has restricted this host for two hours")
	}
}

func (m *Manager) isOverdue(secret config.Secret) bool {
	p, _, _ := m.readProgress(secret.Name) // on error, p is zero
	return p.KeepUntil != 0 && m.Uptime() >= p.KeepUntil
}
