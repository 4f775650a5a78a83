// SPDX-License-Identifier: Apache-2.0

package alarm

import (
	"fmt"
	"time"
)

// Level is the urgency of an alarm. Higher values are more urgent.
type Level int

// The levels, in order of increasing urgency.
const (
	None     Level = iota
	Info           // nothing is wrong yet
	Warning        // needs attention today
	Critical       // needs attention now
)

var levelNames = [...]string{"none", "info", "warning", "critical"}

// String returns the name of the level that is used in status output, logs and the documentation.
func (l Level) String() string {
	if l < None || l > Critical {
		return fmt.Sprintf("level %d", int(l))
	}
	return levelNames[l]
}

// MarshalText encodes the level as its name.
func (l Level) MarshalText() ([]byte, error) { return []byte(l.String()), nil }

// UnmarshalText parses the name of a level.
func (l *Level) UnmarshalText(text []byte) error {
	for level, name := range levelNames {
		if string(text) == name {
			*l = Level(level)
			return nil
		}
	}
	return fmt.Errorf("unknown level %q", text)
}

// Each level applies once the remaining validity of a certificate has dropped to lifetime/divisor.
// With a third of the lifetime left, renewal is due. With a fifth left, several renewals have
// failed.
const (
	infoDivisor     = 3
	warningDivisor  = 5
	criticalDivisor = 10
)

// CertificateLevel returns the alarm level for a certificate, based on the fraction of its lifetime
// that remains.
func CertificateLevel(notBefore, notAfter, now time.Time) Level {
	lifetime := notAfter.Sub(notBefore)
	remaining := notAfter.Sub(now)
	switch {
	case remaining <= lifetime/criticalDivisor || remaining <= 0:
		return Critical
	case remaining <= lifetime/warningDivisor:
		return Warning
	case remaining <= lifetime/infoDivisor:
		return Info
	}
	return None
}

// ListenerWarningThreshold is the remaining validity at which the certificate of OpenBao's listener raises a
// warning.
const ListenerWarningThreshold = 14 * 24 * time.Hour

// ListenerLevel returns the alarm level for a certificate in the chain of OpenBao's listener. A
// certificate with a lifetime of a day or less is assumed to be renewed automatically. It raises a
// warning only in the last quarter of its lifetime, when the renewal is overdue.
func ListenerLevel(notBefore, notAfter, now time.Time) Level {
	const dailyLifetime = 25 * time.Hour // one day, plus an allowance for backdating
	threshold := ListenerWarningThreshold
	if lifetime := notAfter.Sub(notBefore); lifetime <= dailyLifetime {
		threshold = lifetime / 4
	}
	if notAfter.Sub(now) <= threshold {
		return Warning
	}
	return None
}

// Alarms for a CA start early, because replacing a CA involves every host. [CALevel] reduces these
// thresholds for a short-lived CA. For example, if the CA's lifetime is less than half a year, the
// warning starts when a quarter of the lifetime remains.
const (
	caWarning  = 45 * 24 * time.Hour
	caCritical = 7 * 24 * time.Hour
)

// CALevel returns the alarm level for a CA whose leaf certificates are valid for leafLifetime. The
// level is critical once the CA has less than leafLifetime left. From then on, the CA either stops
// issuing or issues increasingly short-lived certificates.
func CALevel(notBefore, notAfter, now time.Time, leafLifetime time.Duration) Level {
	caLifetime := notAfter.Sub(notBefore)
	remaining := notAfter.Sub(now)
	switch {
	case remaining <= max(min(caCritical, caLifetime/12), leafLifetime):
		return Critical
	case remaining <= max(min(caWarning, caLifetime/4), 2*leafLifetime):
		return Warning
	}
	return None
}
