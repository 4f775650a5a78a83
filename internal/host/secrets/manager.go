// SPDX-License-Identifier: Apache-2.0

package secrets

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/config"
)

// Names in the agent's state directory.
const (
	// CopiesDir is the directory of sealed copies. omen-agent-unseal.service refers to this name too.
	CopiesDir = "secrets"
	// LockFile serializes changes to the files and sealed copies of secrets.
	LockFile = "secrets.lock"
	// ServicesLockFile serializes reloads and restarts of the services that use secrets.
	ServicesLockFile = "services.lock"
)

// Manager manages the secrets of one configuration. It synchronizes with other goroutines and
// processes through lock files.
type Manager struct {
	Agent      Agent
	Config     *config.Config
	LoadConfig func() (*config.Config, error) // reads the current agent.toml; may be nil
	Root       string                         // root directory of the host's file system
	StateDir   string
	Now        func() time.Time
	Uptime     func() time.Duration // time since the boot, including any suspend
	Log        *slog.Logger
}

// Agent is the part of the agent that a [Manager] depends on.
type Agent interface {
	// LoadState reads the secrets' section of the state file.
	LoadState() State
	// UpdateState changes the secrets' section of the state file, and logs any failure.
	UpdateState(update func(*State))
	// DescribeFailure converts err to its stored form. It returns nil if err is nil.
	DescribeFailure(err error) *step.Failure
	// LockTPM waits until no renewal or login is running in this process, and blocks new ones until
	// the caller calls unlock.
	LockTPM(ctx context.Context) (unlock func(), err error)
}

// Superseded reports whether another command has already applied newer [[secret]] tables from
// agent.toml. The daemon must not undo that with its older configuration. If the applied tables
// differ from m.Config and agent.toml cannot be read, Superseded assumes that they are newer.
func (m *Manager) Superseded() bool {
	loaded := fingerprint(m.Config)
	applied := m.Agent.LoadState().SecretTables
	if m.LoadConfig == nil || applied == "" || applied == loaded {
		return false
	}
	current, err := m.LoadConfig()
	return err != nil || fingerprint(current) != loaded
}

// fingerprint returns a hash of the [[secret]] tables.
func fingerprint(c *config.Config) string {
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%q", c.Secrets)))
}

// InUse reports whether this host may still hold secrets, from this or an earlier configuration.
func (m *Manager) InUse() bool {
	return statedir.MayExist(m.copiesDir())
}

// withSecretsLock calls fn while no other process or goroutine can change secrets. A caller that
// also needs the TPM must open the TPM first.
func (m *Manager) withSecretsLock(ctx context.Context, fn func() error) error {
	return m.withLock(ctx, LockFile, fn)
}

// withLock calls fn while holding the named lock file in the state directory.
func (m *Manager) withLock(ctx context.Context, name string, fn func() error) error {
	lock, err := statedir.Lock(ctx, m.StateDir, name)
	if err != nil {
		return step.Wrap(step.Install, "", err)
	}
	defer func() { _ = lock.Close() }() // closing the descriptor releases the lock
	return fn()
}

// wrapSecretError prefixes err with a secret's name. If err is a *step.Error, the name goes after
// the step. It returns nil if err is nil.
func wrapSecretError(name string, err error) error {
	if stepErr, ok := errors.AsType[*step.Error](err); ok {
		return &step.Error{Step: stepErr.Step, Err: fmt.Errorf("secret %s: %w", name, stepErr.Err)}
	}
	if err != nil {
		return fmt.Errorf("secret %s: %w", name, err)
	}
	return nil
}
