// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"errors"
	"fmt"
	"time"

	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/util/safefs"
)

const (
	// verifierRestartInterval keeps a lasting fault, or a host that imitates one, from restarting the verifier
	// again and again.
	verifierRestartInterval = time.Hour
	// verifierWarmUp is the time that a newly started verifier may need to poll its agents.
	verifierWarmUp = time.Minute
)

// RestartVerifier restarts a verifier that has stopped polling, with the same checks as a renewal. It does
// nothing if items has no verifier, if the verifier has just started, or if it has been restarted in this way
// within the last hour. The items do not need a chain or a key.
func (i *Installer) RestartVerifier(ctx context.Context, items []Item) (restarted bool, err error) {
	err = i.runLocked((*hostState).readInstalled, func(hs *hostState) error {
		if hs.journal != nil || hs.journalCorrupt {
			return ErrUnverified // the renewal that follows an interrupted installation restarts the verifier
		}
		if err := hs.prepare(ctx, withoutPEM(items)); err != nil {
			return err
		}
		restarted, err = restartVerifier(ctx, hs)
		return err
	})
	return restarted, err
}

func restartVerifier(ctx context.Context, hs *hostState) (restarted bool, err error) {
	svc := serviceByProfile(hs.services, keylime.Verifier)
	if svc == nil || !hs.current.hasManagedCert(svc.certName) {
		return false, nil
	}
	if isDue, err := mayRestartVerifier(ctx, hs, svc); err != nil || !isDue {
		return false, err
	}
	c := &change{next: hs.current, dropIns: hs.dropIns, toRestart: []*managedService{svc}}
	if c.restartBlocked, err = checkRestarts(ctx, hs, c); err != nil {
		return false, err
	}
	if cause := c.restartBlocked[svc]; cause != nil {
		return false, notRestartedError(svc, cause)
	}
	// The record comes first, so that the limit also holds for a restart that fails or is interrupted.
	if err := record.Write(hs.store.Dir, verifierRestartFile, &verifierRestartRecord{Version: 1, At: time.Now()}); err != nil {
		return false, fmt.Errorf("record the restart: %w", err)
	}
	if err := c.restartAll(ctx, hs); err != nil {
		return false, err
	}
	return len(c.restarted) > 0, nil
}

// mayRestartVerifier returns an error for a verifier that is not running, because the operator may have stopped it.
func mayRestartVerifier(ctx context.Context, hs *hostState, svc *managedService) (bool, error) {
	startedAt, err := svc.controller.Since(ctx)
	if err != nil {
		return false, err
	}
	last := &verifierRestartRecord{}
	if err := record.Read(hs.store.Dir, verifierRestartFile, last); safefs.Unreadable(err) {
		return false, err
	}
	// A time in the future means that the clock was set back.
	return time.Since(startedAt).Abs() >= verifierWarmUp && time.Since(last.At).Abs() >= verifierRestartInterval, nil
}

// verifierRestartFile is the name of the file in the store that holds a verifierRestartRecord.
const verifierRestartFile = "verifier-restarted"

// A verifierRestartRecord says when [Installer.RestartVerifier] last tried a restart.
type verifierRestartRecord struct {
	Version int       `json:"version"`
	At      time.Time `json:"at"`
}

func (r *verifierRestartRecord) Check() error {
	if r.Version != 1 {
		return errors.New("the record of the verifier's restart has an unsupported version")
	}
	return nil
}
