// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"errors"
	"slices"
	"time"

	"funlab.casa/omen/install/fileset"
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/util/safefs"
)

// mustRestart reports whether a service has something new to load: a certificate, the CAs of its
// peers, or settings. A service with older files in memory has too: they may expire before the
// next renewal that would restart it.
func mustRestart(ctx context.Context, f *found, c *change, p *program, old []safefs.File) bool {
	newFiles := slices.ContainsFunc(p.reads, func(m *member) bool {
		return m.fresh != nil || fileset.OtherCertificates(old, c.next.files, m.profile.Bundle()) ||
			fileset.OtherFile(old, c.next.files, m.item.Name+".crt") || fileset.OtherFile(old, c.next.files, m.item.Name+".key")
	})
	newSettings := slices.ContainsFunc(c.settings, func(w keylime.Written) bool { return w.Changed && w.Component == p.profile.Component })
	if c.newUUID != nil && c.newUUID.Profile.Name == p.profile.Name || f.mustStart(p) {
		return true
	}
	return newFiles || newSettings || f.interrupted(p) || c.fresh && f.current.ours && isStale(ctx, f, p)
}

// interrupted reports whether an earlier change may have left a service stopped, or with unproven
// files in memory.
func (f *found) interrupted(p *program) bool {
	return f.badJournal || f.journal != nil && slices.Contains(f.journal.Services, p.profile.Name)
}

// staysStopped reports whether a service was stopped and is left so. A stopped service is started
// only for its first certificate, if an earlier change may have stopped it, if it has failed though
// it is enabled, or if it has a start command, which nothing else would run.
func (f *found) staysStopped(p *program) bool {
	switch status := p.before.status; {
	case p.byCommand() || f.mustStart(p):
		return false
	case status.Activity == service.Unknown:
		return p.before.silent // a reload command does not start it
	case status.Activity == service.Failed && status.Enabled:
		return false
	}
	return p.before.stopped() && f.current.issued(p.certificate) && !f.interrupted(p)
}

// restart makes one service load the new files, unless it has to be left alone.
func restart(ctx context.Context, f *found, c *change, p *program) (touched bool, doubt *Doubt, err error) {
	switch {
	case f.staysStopped(p) || stoppedMeanwhile(ctx, p):
		return false, notRunning(f, p), nil
	case c.held[p] != nil:
		return false, keepsRunning(p, c.held[p]), nil
	}
	defer c.turn.lend(p)()
	if p.profile.Name == keylime.Agent {
		if err := awaitRegistrar(ctx, f, c, p); err != nil {
			return false, nil, err
		}
	}
	began, starts := time.Now(), p.general() && p.before.stopped()
	if starts { // a slow start goes on without us
		waiting, leave := context.WithCancelCause(ctx)
		defer time.AfterFunc(settling, func() { leave(errStarting) }).Stop()
		defer leave(nil)
		ctx = waiting
	}
	err = bringUp(ctx, f.site, p, func(ctx context.Context) error { return p.load(ctx, c.switched) }, c.next.ours)
	if err == nil {
		doubt, err = awaitNew(ctx, f, c.next, p)
	}
	switch {
	case errors.Is(err, service.ErrCanceled) && stoppedMeanwhile(ctx, p):
		return false, notRunning(f, p), nil
	case err != nil && starts:
		return true, notStarted(ctx, p, err), nil
	case err != nil:
		return true, nil, explainUnusable(f, c.next, p, err)
	}
	f.site.Log.Info("service restarted", "service", p.controller.Name(), "address", p.address, "took", time.Since(began).Round(time.Millisecond))
	return true, doubt, nil
}

// stoppedMeanwhile reports whether a unit was stopped since it was observed. Other services may have
// taken minutes to restart.
func stoppedMeanwhile(ctx context.Context, p *program) bool {
	if p.byCommand() || !p.before.ran() {
		return false
	}
	status, err := service.StatusOf(ctx, p.controller)
	return err == nil && status.Activity == service.Stopped
}

// load restarts or reloads the service. It skips one that was started after the files were switched,
// as at boot: that one has loaded them.
func (p *program) load(ctx context.Context, switched service.Moment) error {
	if switched != 0 {
		if started, err := p.controller.Started(ctx, switched); err != nil || started {
			return err
		}
	}
	if p.action == ActReload {
		return p.controller.Reload(ctx, p.how)
	}
	return p.controller.Restart(ctx) // does nothing for ActNone
}

// bringUp runs act within the allowed outage, and can wait until the service is back. Callers do not
// wait for a service with its original settings, which may listen elsewhere.
func bringUp(ctx context.Context, s site, p *program, act func(context.Context) error, wait bool) error {
	if s.Outage > 0 {
		limited, cancel := context.WithTimeout(ctx, s.Outage)
		defer cancel()
		ctx = limited
	}
	if err := act(ctx); err != nil || !wait {
		return err
	}
	if p.profile.RootOnly || p.address == "" || p.general() { // it listens nowhere, or is asked for its certificate next
		return p.controller.Alive(ctx)
	}
	return awaitListening(ctx, p)
}
