// SPDX-License-Identifier: Apache-2.0

package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"slices"
	"sync"
	"syscall"

	"funlab.casa/omen/install/fileset"
	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/install/service"
)

// Answers is what the services of a set say.
type Answers struct {
	Served     []Finding // one for each service that was asked, and is not in doubt
	Unverified []Finding // of services in doubt whose port is not closed
	Stale      []string  // certificates whose service has run since before they were installed
}

// Ask asks all services at once, with one handshake each: unlike Verify it is cheap enough for every
// few minutes. It takes no lock. It clears the doubts that the answers settle. Nothing installed gives
// no answers.
func (i *Installer) Ask(ctx context.Context, items []Item) (a Answers, err error) {
	f := newFound(i.quiet())
	defer f.close()
	if err := examine(ctx, f, items); errors.Is(err, ErrNotInstalled) {
		return a, nil
	} else if err != nil {
		return a, err
	}
	findings := askAll(ctx, f)
	doubts, err := readDoubts(f)
	if err != nil {
		return a, err
	}
	for at, p := range f.programs {
		finding := findings[at]
		if inDoubt(doubts, p.certificate) && (finding != nil && finding.Err == nil || p.address == "" && startedWithCurrent(ctx, f, p)) {
			doubts = slices.DeleteFunc(doubts, func(d Doubt) bool { return d.Certificate == p.certificate })
			err = writeDoubts(f, doubts)
		}
		switch {
		case finding == nil:
		case !inDoubt(doubts, p.certificate):
			a.Served = append(a.Served, *finding)
		case !finding.PortClosed():
			a.Unverified = append(a.Unverified, *finding)
		}
	}
	a.Stale = staleCertificates(ctx, f, i.site().Log)
	return a, err
}

// CheckPorts makes one handshake with each service that has a port, whatever the state of its unit.
// It changes nothing and takes no lock.
func (i *Installer) CheckPorts(ctx context.Context, items []Item) (findings []Finding, err error) {
	f := newFound(i.quiet())
	defer f.close()
	if err := examine(ctx, f, items); err != nil {
		return nil, err
	}
	for _, finding := range askAll(ctx, f) {
		if finding != nil {
			findings = append(findings, *finding)
		}
	}
	return findings, nil
}

// PortClosed reports whether nothing listens at the port. After any other error, something may be
// serving a wrong certificate there.
func (f Finding) PortClosed() bool { return errors.Is(f.Err, syscall.ECONNREFUSED) }

// askAll calls askOnce for all services concurrently. The results are in the order of f.programs.
func askAll(ctx context.Context, f *found) []*Finding {
	findings := make([]*Finding, len(f.programs))
	var group sync.WaitGroup
	for at, p := range f.programs {
		group.Go(func() { findings[at] = askOnce(ctx, f.current, p) })
	}
	group.Wait()
	return findings
}

// quiet returns this installer without its log.
func (i *Installer) quiet() *Installer {
	own := *i
	own.Log = nil
	return &own
}

// examine looks up what is configured, and reads what is installed at this moment. An earlier State
// would not do: after a renewal by another process, a sound service would seem to serve the wrong one.
func examine(ctx context.Context, f *found, items []Item) error {
	errLookUp, errRead := f.lookUp(ctx, withoutBytes(items)), f.readInstalled()
	if errors.Is(errRead, fs.ErrPermission) {
		return errRead // without root's rights the look-up takes unreadable files for missing
	}
	return cmp.Or(errLookUp, errRead)
}

// askOnce makes one handshake. It returns nil for a service that is not to be asked.
func askOnce(ctx context.Context, current snapshot, p *program) *Finding {
	_, installed := fileset.Find(current.files, p.certificate+".crt")
	if p.profile.RootOnly || p.address == "" || !installed || p.general() && isAway(ctx, p) {
		return nil
	}
	finding := handshake(ctx, current, p)
	if errors.As(finding.Err, new(*probe.WrongLeafError)) {
		if stopped := p.controller.Alive(ctx); stopped != nil { // then any program can have its port
			finding.Err = fmt.Errorf("%w, and something else serves at %s: %s", stopped, p.address, finding.Err.Error())
		}
	}
	return &finding
}

// isAway reports whether a service that others start does not listen. It loads the files when it does.
func isAway(ctx context.Context, p *program) bool {
	if status, err := service.StatusOf(ctx, p.controller); err != nil || status.Activity != service.Unknown {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	return errors.Is(probe.Listens(ctx, p.address), syscall.ECONNREFUSED)
}

// startedWithCurrent reports whether a service was started after its certificate was written.
func startedWithCurrent(ctx context.Context, f *found, p *program) bool {
	since, unknown := p.controller.Since(ctx)
	written, missing := f.store.Written(f.current.number, p.certificate)
	return unknown == nil && missing == nil && since.After(written)
}

// staleCertificates returns the certificates of stale services, if a renewal could restart these.
func staleCertificates(ctx context.Context, f *found, log *slog.Logger) (names []string) {
	for _, p := range f.programs {
		if isStale(ctx, f, p) && (!p.general() || p.controller.Startable(ctx, nil) == nil) {
			log.Warn("service runs with older certificates than are installed", "service", p.controller.Name())
			for _, m := range p.reads {
				names = append(names, m.item.Name)
			}
		}
	}
	return names
}

// isStale reports whether a service was started before one of its certificates was written. It then
// has an older one in memory, which no handshake shows if it is a client certificate. A service that
// can reload may have done so since.
func isStale(ctx context.Context, f *found, p *program) bool {
	since, err := p.controller.Since(ctx)
	return err == nil && p.action != ActReload && p.action != ActNone && slices.ContainsFunc(p.reads, func(m *member) bool {
		written, err := f.store.Written(f.current.number, m.item.Name)
		return err == nil && since.Before(written)
	})
}
