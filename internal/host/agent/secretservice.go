// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/util/errhint"
)

// stayTime is how long a unit has to run with a new value. systemd takes most services for started
// before they have read anything.
const stayTime = time.Second

// tellingTime is how long a service is waited for, since renewals wait meanwhile. Its job goes on.
const tellingTime = 2 * time.Minute

// errStarting means that a service is told later. It may wait for this very process.
var errStarting = errors.New("the service is starting")

// tellServices restarts or reloads the services whose secrets have changed, also by an earlier
// process. One that fails is tried again at the next call.
func (a *Agent) tellServices(ctx context.Context) (err error) {
	for _, s := range a.config.Secrets {
		failed := a.tellService(ctx, &s)
		if errors.Is(failed, errStarting) || ctx.Err() != nil {
			continue
		}
		failed = ofSecret(s.Name, at(StepReload, "", failed))
		a.recordService(s.Name, a.secretFailure(failed))
		err = errors.Join(err, failed)
	}
	return err
}

func (a *Agent) tellService(ctx context.Context, s *config.Secret) error {
	if s.Service.Action == config.NoAct {
		return nil
	}
	note, _, err := a.note(s.Name)
	if err != nil || note.Untold == 0 {
		return err
	}
	c, err := service.Find(ctx, service.Spec{Root: a.root(), Unit: s.Service.Unit, Reload: service.Reload{Command: s.Service.Reload}, Masked: true})
	if errors.Is(err, service.ErrNotFound) {
		return errhint.Errorf("correct unit in [secret.service]; without systemd, set only reload there", "unit %s: %w", s.Service.Unit, service.ErrNotFound)
	}
	if err != nil {
		return err
	}
	defer c.Close()
	if _, err := statusOf(ctx, c); err != nil { // before any lock: ExecStartPre= may run omen-agent secrets
		return err
	}
	if err := a.turn.Acquire(ctx, 1); err != nil { // a renewal would take the restart for a failure
		return err
	}
	defer a.turn.Release(1)
	ctx, leave := context.WithCancelCause(ctx) // package service ignores deadlines
	defer leave(nil)
	defer time.AfterFunc(tellingTime, func() { leave(fmt.Errorf("not finished after %s", tellingTime)) }).Stop()
	return a.withLock(ctx, "services.lock", func() error { return a.tellOnce(ctx, s, c) })
}

// statusOf returns errStarting for a service that may or may not have read its files yet.
func statusOf(ctx context.Context, c service.Controller) (service.Status, error) {
	status, err := service.StatusOf(ctx, c)
	if status.Activity == service.Starting {
		return status, errStarting
	}
	return status, err
}

// tellOnce tells a service unless another process has, and notes that. A change that comes
// meanwhile stays untold.
func (a *Agent) tellOnce(ctx context.Context, s *config.Secret, c service.Controller) error {
	note, _, err := a.note(s.Name)
	if err != nil || note.Untold == 0 || note.Writing {
		return err
	}
	needed, err := a.needsTelling(ctx, s, c, note)
	if err == nil && needed {
		err = a.tell(ctx, s, c, note)
	}
	if err != nil {
		return err
	}
	return a.changeUntold(ctx, s.Name, note.Untold, func(n *secretNote) { n.Untold, n.Begun = 0, 0 })
}

// changeUntold changes the note of a secret if it is still about the same change.
func (a *Agent) changeUntold(ctx context.Context, name string, untold service.Moment, change func(*secretNote)) error {
	return a.withSecretsLock(ctx, func() error {
		note, _, err := a.note(name)
		if err != nil || note.Untold != untold {
			return err
		}
		return a.changeNote(name, change)
	})
}

// needsTelling is false for a service that was started after the change, and for a stopped one. A
// failed one is started if it is enabled, or if an earlier value made it fail.
func (a *Agent) needsTelling(ctx context.Context, s *config.Secret, c service.Controller, note secretNote) (bool, error) {
	switch status, err := statusOf(ctx, c); {
	case err != nil || status.Activity == service.Stopped:
		return false, err
	case status.Activity == service.Failed:
		return status.Enabled || a.recall().Secrets[s.Name].Service != nil, nil
	case note.AccessOnly:
		return false, nil
	}
	started, err := c.Started(ctx, note.Untold)
	return !started, err
}

// tell restarts or reloads a service, and sees that it stays.
func (a *Agent) tell(ctx context.Context, s *config.Secret, c service.Controller, note secretNote) (err error) {
	if s.Service.Action == config.Reload {
		err = a.reload(ctx, s, c, note)
	} else {
		err = c.Restart(ctx)
	}
	if err == nil && s.Service.Unit != "" {
		err = stays(ctx, c)
	}
	if err == nil {
		a.log.Info("service told of a new secret", "secret", s.Name, "service", c.Name(), "action", s.Service.Action)
	}
	return err
}

// reload first waits for a command that was started for an older value: package service would
// take its end for the end of this reload.
func (a *Agent) reload(ctx context.Context, s *config.Secret, c service.Controller, note secretNote) error {
	how := service.Reload{Command: s.Service.Reload}
	if note.Begun != 0 && note.Begun != note.Untold {
		if err := how.Await(ctx, a.root(), stayTime); err != nil {
			return err
		}
		_ = how.Outcome(ctx, a.root()) // it was about the older value
	}
	if err := a.changeUntold(ctx, s.Name, note.Untold, func(n *secretNote) { n.Begun = n.Untold }); err != nil {
		return err
	}
	return c.Reload(ctx, how)
}

// stays returns an error if a unit fails, or is started again, right after it was told.
func stays(ctx context.Context, c service.Controller) error {
	select {
	case <-time.After(stayTime):
	case <-ctx.Done():
		return ctx.Err()
	}
	status, err := service.StatusOf(ctx, c)
	if err != nil || status.Activity != service.Failed && status.Activity != service.Starting {
		return err
	}
	if err := c.Alive(ctx); err != nil {
		return fmt.Errorf("with the new value: %w", err)
	}
	return nil
}
