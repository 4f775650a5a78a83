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
func (i *Installer) Ask(ctx context.Context, items []Item) (results Answers, err error) {
	hs := newHostState(i.withoutLog())
	defer hs.close()
	if err := loadForInspection(ctx, hs, items); errors.Is(err, ErrNotInstalled) {
		return results, nil
	} else if err != nil {
		return results, err
	}
	findings := probeAll(ctx, hs)
	unverified, err := readUnverified(hs)
	if err != nil {
		return results, err
	}
	for idx, svc := range hs.services {
		finding := findings[idx]
		if isUnverified(unverified, svc.certificate) && (finding != nil && finding.Err == nil || svc.address == "" && startedAfterInstall(ctx, hs, svc)) {
			unverified = slices.DeleteFunc(unverified, func(u Doubt) bool { return u.Certificate == svc.certificate })
			err = writeUnverified(hs, unverified)
		}
		switch {
		case finding == nil:
		case !isUnverified(unverified, svc.certificate):
			results.Served = append(results.Served, *finding)
		case !finding.PortClosed():
			results.Unverified = append(results.Unverified, *finding)
		}
	}
	results.Stale = staleCertificates(ctx, hs, i.config().Log)
	return results, err
}

// CheckPorts makes one handshake with each service that has a port, whatever the state of its unit.
// It changes nothing and takes no lock.
func (i *Installer) CheckPorts(ctx context.Context, items []Item) (findings []Finding, err error) {
	hs := newHostState(i.withoutLog())
	defer hs.close()
	if err := loadForInspection(ctx, hs, items); err != nil {
		return nil, err
	}
	for _, finding := range probeAll(ctx, hs) {
		if finding != nil {
			findings = append(findings, *finding)
		}
	}
	return findings, nil
}

// PortClosed reports whether nothing listens at the port. After any other error, something may be
// serving a wrong certificate there.
func (f Finding) PortClosed() bool { return errors.Is(f.Err, syscall.ECONNREFUSED) }

// probeAll calls probeOnce for all services concurrently. The results are in the order of f.programs.
func probeAll(ctx context.Context, hs *hostState) []*Finding {
	findings := make([]*Finding, len(hs.services))
	var group sync.WaitGroup
	for i, svc := range hs.services {
		group.Go(func() { findings[i] = probeOnce(ctx, hs.current, svc) })
	}
	group.Wait()
	return findings
}

// withoutLog returns this installer without its log.
func (i *Installer) withoutLog() *Installer {
	clone := *i
	clone.Log = nil
	return &clone
}

// loadForInspection looks up what is configured, and reads what is installed at this moment. An earlier State
// would not do: after a renewal by another process, a sound service would seem to serve the wrong one.
func loadForInspection(ctx context.Context, hs *hostState, items []Item) error {
	lookupErr, readErr := hs.resolveItems(ctx, withoutPEM(items)), hs.readInstalled()
	if errors.Is(readErr, fs.ErrPermission) {
		return readErr // without root's rights the look-up takes unreadable files for missing
	}
	return cmp.Or(lookupErr, readErr)
}

// probeOnce makes one handshake. It returns nil for a service that is not to be asked.
func probeOnce(ctx context.Context, current snapshot, svc *managedService) *Finding {
	_, installed := fileset.Find(current.files, svc.certificate+".crt")
	if svc.profile.RootOnly || svc.address == "" || !installed || svc.isGeneral() && isUnmanagedAndDown(ctx, svc) {
		return nil
	}
	finding := checkHandshake(ctx, current, svc)
	if errors.As(finding.Err, new(*probe.WrongLeafError)) {
		if aliveErr := svc.controller.Alive(ctx); aliveErr != nil { // then any program can have its port
			finding.Err = fmt.Errorf("%w, and something else serves at %s: %s", aliveErr, svc.address, finding.Err.Error())
		}
	}
	return &finding
}

// isUnmanagedAndDown reports whether a service that others start does not listen. It loads the files when it does.
func isUnmanagedAndDown(ctx context.Context, svc *managedService) bool {
	if status, err := service.StatusOf(ctx, svc.controller); err != nil || status.Activity != service.Unknown {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	return errors.Is(probe.Listens(ctx, svc.address), syscall.ECONNREFUSED)
}

// startedAfterInstall reports whether a service was started after its certificate was written.
func startedAfterInstall(ctx context.Context, hs *hostState, svc *managedService) bool {
	startedAt, startErr := svc.controller.Since(ctx)
	writtenAt, writtenErr := hs.store.Written(hs.current.number, svc.certificate)
	return startErr == nil && writtenErr == nil && startedAt.After(writtenAt)
}

// staleCertificates returns the certificates of stale services, if a renewal could restart these.
func staleCertificates(ctx context.Context, hs *hostState, log *slog.Logger) (names []string) {
	for _, svc := range hs.services {
		if isStale(ctx, hs, svc) && (!svc.isGeneral() || svc.controller.Startable(ctx, nil) == nil) {
			log.Warn("service runs with older certificates than are installed", "service", svc.controller.Name())
			for _, m := range svc.members {
				names = append(names, m.item.Name)
			}
		}
	}
	return names
}

// isStale reports whether a service was started before one of its certificates was written. It then
// has an older one in memory, which no handshake shows if it is a client certificate. A service that
// can reload may have done so since.
func isStale(ctx context.Context, hs *hostState, svc *managedService) bool {
	startedAt, err := svc.controller.Since(ctx)
	return err == nil && svc.action != ActReload && svc.action != ActNone && slices.ContainsFunc(svc.members, func(m *member) bool {
		writtenAt, err := hs.store.Written(hs.current.number, m.item.Name)
		return err == nil && startedAt.Before(writtenAt)
	})
}
