// SPDX-License-Identifier: Apache-2.0

package install

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

// A reload command may reload its service, and then fail at something else, such as a notification. The
// probe outranks the exit code, because a rollback would replace a working certificate with one that is
// about to expire. The failure is recorded, so that it still reaches the operator.

// hasLoadedDespite reports whether only the reload of svc has failed, and svc presents its new certificate.
func hasLoadedDespite(ctx context.Context, hs *hostState, next snapshot, svc *managedService, actionErr error) bool {
	canProbe := svc.address != "" && next.hasManagedCert(svc.certName)
	if !errors.As(actionErr, new(*service.ReloadError)) || !canProbe || isLeftDown(ctx, svc) {
		return false
	}
	// Many services load their files after the command has exited. The wait is short, because it delays the rollback.
	ctx, cancel := context.WithTimeout(ctx, min(settleTimeout, cmp.Or(hs.config.Outage, settleTimeout)))
	defer cancel()
	return awaitProbe(ctx, svc, nil, func(ctx context.Context) error { return checkServed(ctx, next, svc) }) == nil
}

// reloadFailureFile is the name of the file in the store that holds a reloadFailureRecord.
const reloadFailureFile = "reload-failure"

// A reloadFailureRecord says why the last reload has failed.
type reloadFailureRecord struct {
	Version int    `json:"version"`
	Failure string `json:"failure"`
}

func (r *reloadFailureRecord) Check() error {
	if r.Version != 1 {
		return errors.New("the record of a failed reload has an unsupported version")
	}
	return nil
}

// readReloadFailure returns "" if the record is missing or corrupt.
func readReloadFailure(hs *hostState) (string, error) {
	rec := &reloadFailureRecord{}
	err := record.Read(hs.store.Dir, reloadFailureFile, rec)
	switch {
	case safefs.Unreadable(err):
		return "", err
	case err == nil:
		return rec.Failure, nil
	}
	return "", nil
}

// recordReloads replaces the record with the result of the change's reloads. The record stays if the change has
// not tried the reload, as for a stopped service.
func (c *change) recordReloads(hs *hostState) error {
	hasReload := slices.ContainsFunc(hs.services, func(svc *managedService) bool { return len(svc.reload.Command) > 0 || svc.action == ActReload })
	if hasReload && len(c.restarted) == 0 {
		return nil
	}
	var reloadErr error
	for _, svc := range c.restarted {
		reloadErr = errors.Join(reloadErr, svc.reloadErr)
	}
	return writeReloadFailure(hs, reloadErr)
}

// writeReloadFailure records reloadErr, or removes the record if reloadErr is nil. It leaves out the command's
// output, which may have a secret such as the URL of a webhook, because the record becomes an alert.
func writeReloadFailure(hs *hostState, reloadErr error) error {
	if reloadErr == nil {
		return removeRecord(hs, reloadFailureFile)
	}
	failure := reloadErr.Error()
	if output, ok := errors.AsType[*termsafe.OutputError](reloadErr); ok {
		failure = strings.TrimSuffix(failure, ": "+output.Error())
	}
	return record.Write(hs.store.Dir, reloadFailureFile, &reloadFailureRecord{Version: 1, Failure: failure})
}
