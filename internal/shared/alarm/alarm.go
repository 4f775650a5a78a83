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

var names = [...]string{"none", "info", "warning", "critical"}

// String is the level's word, as it stands in status, logs and documentation.
func (l Level) String() string {
	if l < None || l > Critical {
		return fmt.Sprintf("level %d", int(l))
	}
	return names[l]
}

// MarshalText is String, for JSON.
func (l Level) MarshalText() ([]byte, error) { return []byte(l.String()), nil }

// UnmarshalText reads a level's word.
func (l *Level) UnmarshalText(text []byte) error {
	for level, name := range names {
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
	infoPart     = 3
	warningPart  = 5
	criticalPart = 10
)

// Near says how near its end a certificate is.
func Near(notBefore, notAfter, now time.Time) Level {
	life, left := notAfter.Sub(notBefore), notAfter.Sub(now)
	switch {
	case left <= life/criticalPart || left <= 0:
		return Critical
	case left <= life/warningPart:
		return Warning
	case left <= life/infoPart:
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
	if life := notAfter.Sub(notBefore); life <= dailyLifetime {
		threshold = life / 4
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
func NearCA(notBefore, notAfter, now time.Time, lifetime time.Duration) Level {
	life, left := notAfter.Sub(notBefore), notAfter.Sub(now)
	switch {
	case left <= max(min(caCritical, life/12), lifetime):
		return Critical
	case left <= max(min(caWarning, life/4), 2*lifetime):
		return Warning
	}
	return None
}
