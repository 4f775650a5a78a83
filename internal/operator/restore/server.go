// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/shared/backupstate"
	"funlab.casa/omen/internal/util/errhint"
)

// A Server is the machine's own OpenBao.
type Server interface {
	Start(context.Context) error
	Stop(context.Context) error
	// AutoUnseal waits until Omen's auto-unseal has made its attempt. It returns false if that is not set up.
	AutoUnseal(context.Context) bool
}

// Service is the [Server] of OpenBao's package.
type Service struct{}

// Start also enables the unit.
func (Service) Start(ctx context.Context) error {
	if err := systemctl(ctx, "daemon-reload"); err != nil {
		return err
	}
	_ = systemctl(ctx, "reset-failed", backupstate.OpenBaoUnit) // fails if the unit has never run
	if err := systemctl(ctx, "enable", "--now", backupstate.OpenBaoUnit); err != nil {
		return errhint.Errorf("for the cause, run: journalctl -u openbao.service. A listener cannot keep the lost machine's IP address: "+listenerHint,
			"start OpenBao with %s: %w", backup.ServerConfigFile, err)
	}
	return nil
}

// Stop implements [Server].
func (Service) Stop(ctx context.Context) error {
	return systemctl(ctx, "stop", backupstate.OpenBaoUnit)
}

// AutoUnseal implements [Server].
func (Service) AutoUnseal(ctx context.Context) bool {
	const unit = "omen-auto-unseal.service"
	if systemctl(ctx, "is-enabled", "--quiet", unit) != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()
	_ = systemctl(ctx, "start", unit) // the caller asks OpenBao for the result
	return true
}

func systemctl(ctx context.Context, args ...string) error {
	_, err := backup.RunProgram(ctx, "systemctl", args...)
	return err
}
