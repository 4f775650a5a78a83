// SPDX-License-Identifier: Apache-2.0

package aptgate

import (
	"errors"
	"os"
	"path/filepath"
	"time"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

const (
	// failureName is the file in stateDir that holds the text for [SendFailure]. Only the daemon writes it.
	failureName = "send-failure"
	// failureDelay is the time for which the daemon retries before it raises an alarm.
	failureDelay = 10 * time.Minute
)

// SendFailure returns why the daemon of the host below root keeps failing to send its list, or "".
func SendFailure(root string) string {
	text, _ := safefs.ReadFile(statePath(root, failureName), 64<<10) // the file is usually missing
	return string(text)
}

func statePath(root, name string) string { return filepath.Join("/", root, stateDir, name) }

// trackFailure saves the error of a sync once such errors have lasted, and deletes it after a success.
func (l *Loop) trackFailure(syncErr error, now time.Time) error {
	path := statePath(l.gate.System.Root, failureName)
	if syncErr == nil || errors.Is(syncErr, ErrExempt) {
		l.failingSince = time.Time{}
		return safefs.IgnoreNotExist(os.Remove(path))
	}
	if baoErr, ok := errors.AsType[*bao.Error](syncErr); ok && !baoErr.Permanent() {
		return nil // an outage has its own alarm
	}
	if l.failingSince.IsZero() {
		l.failingSince = now
	}
	if now.Sub(l.failingSince) < failureDelay {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return safefs.WriteFile(path, []byte(termsafe.ShortLine(syncErr.Error(), maxReasonLength)), 0o600)
}
