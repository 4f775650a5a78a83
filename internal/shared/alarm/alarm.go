// SPDX-License-Identifier: Apache-2.0

package alarm

import (
	"fmt"
	"time"
)

// Level is how urgent something is. Levels can be compared.
type Level int

// The levels.
const (
	None     Level = iota
	Info           // nothing is wrong yet
	Warning        // needs attention today
	Critical       // needs attention now
)

var levelNames = [...]string{"none", "info", "warning", "critical"}

// String is the level's word, as it stands in status, logs and documentation.
func (l Level) String() string {
	if l < None || l > Critical {
		return fmt.Sprintf("level %d", int(l))
	}
	return levelNames[l]
}

// MarshalText is String, for JSON.
func (l Level) MarshalText() ([]byte, error) { return []byte(l.String()), nil }

// UnmarshalText reads a level's word.
func (l *Level) UnmarshalText(text []byte) error {
	for level, name := range levelNames {
		if string(text) == name {
			*l = Level(level)
			return nil
		}
	}
	return fmt.Errorf("unknown level %q", text)
}

// The steps: which part of its life a certificate has left at most. At a third a
// renewal is due; at a fifth several have failed.
const (
	infoDivisor     = 3
	warningDivisor  = 5
	criticalDivisor = 10
)

// Near says how near its end a certificate is.
func Near(notBefore, notAfter, now time.Time) Level {
	lifetime, remaining := notAfter.Sub(notBefore), notAfter.Sub(now)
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

// ListenerWarning is how long before its expiry the certificate of OpenBao's listener needs attention.
const ListenerWarning = 14 * 24 * time.Hour

// NearListener says how near its end a certificate in the chain of OpenBao's listener is. A
// certificate that lives for a day or less must be renewed by a program, so it only counts in the
// last quarter of its life, when that renewal is overdue.
func NearListener(notBefore, notAfter, now time.Time) Level {
	const dailyLifetime = 25 * time.Hour // issuers backdate certificates
	threshold := ListenerWarning
	if lifetime := notAfter.Sub(notBefore); lifetime <= dailyLifetime {
		threshold = lifetime / 4
	}
	if notAfter.Sub(now) <= threshold {
		return Warning
	}
	return None
}

// Alarms for a CA come early, since its replacement involves every host. For a CA that lives for
// less than half a year it is a quarter of its life.
const (
	caWarning  = 45 * 24 * time.Hour
	caCritical = 7 * 24 * time.Hour
)

// NearCA says how near its end a CA is that issues certificates of this lifetime. Once it ends
// before one of them would, it issues nothing, or certificates that live shorter and shorter.
func NearCA(notBefore, notAfter, now time.Time, leafLifetime time.Duration) Level {
	caLifetime, remaining := notAfter.Sub(notBefore), notAfter.Sub(now)
	switch {
	case remaining <= max(min(caCritical, caLifetime/12), leafLifetime):
		return Critical
	case remaining <= max(min(caWarning, caLifetime/4), 2*leafLifetime):
		return Warning
	}
	return None
}
