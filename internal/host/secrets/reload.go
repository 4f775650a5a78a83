// SPDX-License-Identifier: Apache-2.0

package secrets

import (
	"context"
	"errors"
	"fmt"
	"time"

	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/keylime/keylimeguard"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/system/hookunit"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/sleep"
	"funlab.casa/omen/internal/util/termsafe"
)

const (
	// settleTime is the time that a unit must keep running after it gets a new value. The wait is
	// needed because systemd considers most services started before they have read any file.
	settleTime = time.Second

	// settleTimeAfterDrop applies instead if the new value lacks keys of the old value. That is often a
	// mistake, and worth waiting for a service that starts slowly.
	settleTimeAfterDrop = 10 * time.Second

	// reloadTimeout limits the wait for a service, because renewals are blocked in the meantime. The
	// reload or restart itself continues after the timeout.
	reloadTimeout = 2 * time.Minute
)

// errStarting means that a reload is postponed because the service is still starting. The service
// may be waiting for this process.
var errStarting = errors.New("the service is starting")

// unitReloads holds the time at which each unit's own reload has begun, if that has succeeded. Such a reload
// has loaded every secret that changed earlier. A reload command may do more, so it runs for each secret.
type unitReloads map[string]service.MonotonicTime

func usesUnitsOwnReload(secret *config.Secret) bool {
	return secret.Service.Action == config.ActionReload && len(secret.Service.Reload) == 0
}

// ReloadServices reloads or restarts the services whose secrets have changed, including changes made
// by an earlier process. The next call retries any service that fails.
func (m *Manager) ReloadServices(ctx context.Context) (err error) {
	reloads := unitReloads{}
	for _, secret := range m.Config.Secrets {
		reloadErr := m.reloadService(ctx, &secret, reloads)
		if errors.Is(reloadErr, errStarting) || ctx.Err() != nil {
			continue
		}
		reloadErr = wrapSecretError(secret.Name, step.Wrap(step.Reload, "", reloadErr))
		m.saveServiceFailure(secret.Name, m.describeFailure(reloadErr))
		err = errors.Join(err, reloadErr)
	}
	return err
}

func (m *Manager) reloadService(ctx context.Context, secret *config.Secret, reloads unitReloads) error {
	if secret.Service.Action == config.ActionNone {
		return nil
	}
	p, _, err := m.readProgress(secret.Name)
	if err != nil || p.PendingSince == 0 {
		return err
	}
	svc, err := keylimeguard.FindService(ctx, service.Spec{Root: m.Root, Unit: secret.Service.Unit, Reload: service.Reload{Command: secret.Service.Reload}, Masked: true})
	if errors.Is(err, service.ErrNotFound) {
		return errhint.Errorf("correct unit in [secret.service]. Without systemd, set only reload there", "unit %s: %w", secret.Service.Unit, service.ErrNotFound)
	}
	if err != nil {
		return err
	}
	defer svc.Close()

	// Check the status before taking any lock. A starting unit may run "omen-agent secrets" in
	// ExecStartPre=, which needs the locks too.
	if _, err := serviceStatus(ctx, svc); err != nil {
		return err
	}
	// Block renewals, which would mistake the restart for a failure of the service.
	unlock, err := m.Agent.LockTPM(ctx)
	if err != nil {
		return err
	}
	defer unlock()

	// Cancel the context from a timer, because package service ignores deadlines.
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timer := time.AfterFunc(reloadTimeout, func() { cancel(fmt.Errorf("not finished after %s", reloadTimeout)) })
	defer timer.Stop()
	return m.withLock(ctx, ServicesLockFile, func() error { return m.reloadIfPending(ctx, secret, svc, reloads) })
}

// serviceStatus returns the status of a service. It returns errStarting if the service is starting,
// because the service may or may not have read its files yet.
func serviceStatus(ctx context.Context, svc service.Controller) (service.Status, error) {
	status, err := service.StatusOf(ctx, svc)
	if status.Activity == service.Starting {
		return status, errStarting
	}
	return status, err
}

// reloadIfPending reloads a service unless another process has already done so, and then clears the
// pending change. A newer change that arrives in the meantime stays pending.
func (m *Manager) reloadIfPending(ctx context.Context, secret *config.Secret, svc service.Controller, reloads unitReloads) error {
	p, _, err := m.readProgress(secret.Name)
	if err != nil || p.PendingSince == 0 || p.Writing {
		return err
	}
	needed, err := m.needsReload(ctx, secret, svc, p)
	if err == nil && needed {
		err = m.runServiceActionOnce(ctx, secret, svc, p, reloads)
	}
	if err != nil && p.DroppedKeys != "" {
		return errhint.Errorf(`the service may need the dropped keys. See "Restore an earlier value" in the manual (secrets.md)`,
			"the new value no longer has %s: %w", p.DroppedKeys, err)
	}
	if err != nil {
		return err
	}
	return m.updateIfPending(ctx, secret.Name, p.PendingSince, func(p *deliveryProgress) {
		p.PendingSince = 0
		p.ReloadStartedFor = 0
	})
}

// updateIfPending updates the progress file of a secret, but only if its PendingSince still equals
// since.
func (m *Manager) updateIfPending(ctx context.Context, name string, since service.MonotonicTime, update func(*deliveryProgress)) error {
	return m.withSecretsLock(ctx, func() error {
		p, _, err := m.readProgress(name)
		if err != nil || p.PendingSince != since {
			return err
		}
		return m.updateProgress(name, update)
	})
}

// needsReload reports whether a service must be reloaded or restarted for the pending change. A
// stopped service needs no reload, and neither does a service that started after the change. A failed
// service is started if it is enabled, or if an earlier value made it fail.
func (m *Manager) needsReload(ctx context.Context, secret *config.Secret, svc service.Controller, p deliveryProgress) (bool, error) {
	status, err := serviceStatus(ctx, svc)
	switch {
	case err != nil:
		return false, err
	case status.Activity == service.Stopped:
		return m.hasCommandFailedSince(ctx, secret, p)
	case status.Activity == service.Failed:
		return status.Enabled || m.Agent.LoadState().Secrets[secret.Name].Service != nil, nil
	case p.AccessOnly:
		return false, nil
	}
	started, err := svc.Started(ctx, p.PendingSince)
	return !started, err
}

// hasCommandFailedSince reports whether a reload command has failed after omen-agent stopped waiting for it.
// Such a command may have stopped the unit. It returns an error while the command is still running.
func (m *Manager) hasCommandFailedSince(ctx context.Context, secret *config.Secret, p deliveryProgress) (bool, error) {
	if p.ReloadStartedFor == 0 {
		return false, nil
	}
	command := service.Reload{Command: secret.Service.Reload}
	if err := command.Await(ctx, m.Root, 0); err != nil {
		return false, err
	}
	return errors.As(command.Outcome(ctx, m.Root), new(*service.ReloadError)), nil
}

// runServiceActionOnce is like runServiceAction, but does not repeat a unit's own reload for another secret.
func (m *Manager) runServiceActionOnce(ctx context.Context, secret *config.Secret, svc service.Controller, p deliveryProgress, reloads unitReloads) error {
	if !usesUnitsOwnReload(secret) {
		return m.runServiceAction(ctx, secret, svc, p)
	}
	isLoaded := reloads[svc.Name()] > p.PendingSince && svc.Alive(ctx) == nil
	switch {
	case isLoaded && p.DroppedKeys != "": // needs the longer wait
		return checkStillRunning(ctx, secret, svc, p)
	case isLoaded:
		return nil
	}
	start := service.Now()
	if err := m.runServiceAction(ctx, secret, svc, p); err != nil {
		return err
	}
	reloads[svc.Name()] = start
	return nil
}

// runServiceAction reloads or restarts a service as configured, and checks that it keeps running.
func (m *Manager) runServiceAction(ctx context.Context, secret *config.Secret, svc service.Controller, p deliveryProgress) (err error) {
	if secret.Service.Action == config.ActionReload {
		err = m.reload(ctx, secret, svc, p)
	} else {
		err = svc.Restart(ctx)
	}
	if err == nil && secret.Service.Unit != "" {
		err = checkStillRunning(ctx, secret, svc, p)
	}
	if err == nil {
		m.Log.Info("notified a service of a changed secret", "secret", secret.Name, "service", svc.Name(), "action", secret.Service.Action)
	}
	return err
}

// reload reloads a service. It first waits for any reload command that is still running for an
// older value. Otherwise, package service would mistake that command's exit for the end of this
// reload.
func (m *Manager) reload(ctx context.Context, secret *config.Secret, svc service.Controller, p deliveryProgress) error {
	command := service.Reload{Command: secret.Service.Reload}
	if p.ReloadStartedFor != 0 && p.ReloadStartedFor != p.PendingSince {
		if err := command.Await(ctx, m.Root, settleTime); err != nil {
			return err
		}
		_ = command.Outcome(ctx, m.Root) // discard the result for the older value
	}
	if err := m.updateIfPending(ctx, secret.Name, p.PendingSince, func(p *deliveryProgress) { p.ReloadStartedFor = p.PendingSince }); err != nil {
		return err
	}
	err := svc.Reload(ctx, command)
	if command.IsZero() {
		return err
	}
	if err == nil {
		err = hookunit.Check(ctx, command.Command[0], svc, "")
	}
	if errors.As(err, new(*service.ReloadError)) || errors.Is(err, service.ErrNotRunning) {
		startErr := startIfStopped(ctx, svc)
		return errors.Join(err, startErr)
	}
	return err
}

// startIfStopped starts a unit that a reload command has stopped. The next attempt would take that
// for the operator's decision.
func startIfStopped(ctx context.Context, svc service.Controller) error {
	status, err := service.StatusOf(ctx, svc)
	if err != nil || status.Activity != service.Stopped {
		return err
	}
	return svc.Restart(ctx)
}

// checkStillRunning returns an error if a unit fails or restarts right after its reload.
func checkStillRunning(ctx context.Context, secret *config.Secret, svc service.Controller, p deliveryProgress) error {
	duration := settleTime
	if p.DroppedKeys != "" {
		duration = settleTimeAfterDrop
	}
	restartsBefore, err := automaticRestarts(ctx, svc)
	if err != nil {
		return err
	}
	if !sleep.For(ctx, duration) {
		return ctx.Err()
	}
	status, err := service.StatusOf(ctx, svc)
	if err != nil {
		return err
	}
	if status.Activity == service.Failed || status.Activity == service.Starting {
		if err := svc.Alive(ctx); err != nil {
			return fmt.Errorf("after loading the new value: %w", err)
		}
	}
	if secret.Service.Action == config.ActionReload { // a service may reload by exiting
		return nil
	}
	restarts, err := automaticRestarts(ctx, svc)
	if restarts > restartsBefore {
		return errhint.Errorf(termsafe.Command("journalctl", "-u", svc.Name()), "%s exited after loading the new value, and systemd restarted it", svc.Name())
	}
	return err
}

// automaticRestarts returns how often systemd has restarted a service by itself. A unit that keeps
// crashing is active for most of the time, so its state does not show that.
func automaticRestarts(ctx context.Context, svc service.Controller) (uint32, error) {
	if _, isUnit := svc.(*service.Unit); !isUnit {
		return 0, nil
	}
	states, err := service.States(ctx, []string{svc.Name()})
	if err != nil || len(states) == 0 {
		return 0, err
	}
	return states[0].Restarts, nil
}
