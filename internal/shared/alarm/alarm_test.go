// SPDX-License-Identifier: Apache-2.0

package alarm

import (
	"encoding/json"
	"testing"
	"time"
)

// The thresholds must scale with the lifetime of the certificate.
func TestCertificateLevel(t *testing.T) {
	const year = 365 * 24 * time.Hour
	for _, lifetime := range []time.Duration{5 * time.Minute, 24 * time.Hour, 90 * 24 * time.Hour, 10 * year, 200 * year} {
		notBefore := time.Date(2026, 8, 22, 12, 0, 0, 0, time.UTC)
		notAfter := notBefore.Add(lifetime)
		for _, tc := range []struct {
			remaining time.Duration
			want      Level
		}{
			{lifetime + time.Hour, None}, // the local clock is behind
			{lifetime, None},
			{lifetime/3 + time.Second, None},
			{lifetime / 3, Info},
			{lifetime/5 + time.Second, Info},
			{lifetime / 5, Warning},
			{lifetime/10 + time.Second, Warning},
			{lifetime / 10, Critical},
			{time.Second, Critical},
			{0, Critical},
			{-time.Hour, Critical},
		} {
			if got := CertificateLevel(notBefore, notAfter, notAfter.Add(-tc.remaining)); got != tc.want {
				t.Errorf("%s of %s left: %s, not %s", tc.remaining, lifetime, got, tc.want)
			}
		}
	}
}

// A certificate that expires before it becomes valid can never be used.
func TestInvertedValidityPeriodIsCritical(t *testing.T) {
	now := time.Now()
	if got := CertificateLevel(now.Add(2*time.Hour), now.Add(time.Hour), now.Add(90*time.Minute)); got != Critical {
		t.Errorf("%s", got)
	}
}

func TestLevelTextEncoding(t *testing.T) {
	for level, want := range map[Level]string{None: `"none"`, Info: `"info"`, Warning: `"warning"`, Critical: `"critical"`} {
		text, err := json.Marshal(level)
		if err != nil || string(text) != want {
			t.Errorf("%s, %v", text, err)
		}
		var decoded Level
		if err := json.Unmarshal(text, &decoded); err != nil || decoded != level {
			t.Errorf("%s: %s, %v", text, decoded, err)
		}
	}
	var l Level
	if err := l.UnmarshalText([]byte("urgent")); err == nil {
		t.Error("an unknown name was accepted as a level")
	}
	if got := Level(7).String(); got != "level 7" {
		t.Errorf("%s", got)
	}
}

func TestCALevel(t *testing.T) {
	const day = 24 * time.Hour
	now := time.Date(2026, 8, 22, 12, 0, 0, 0, time.UTC)
	for name, tc := range map[string]struct {
		lifetime, remaining, ttl time.Duration
		want                     Level
	}{
		"ten years, five left":              {3650 * day, 1825 * day, day, None},
		"ten years, two months left":        {3650 * day, 60 * day, day, None},
		"ten years, six weeks left":         {3650 * day, 42 * day, day, Warning},
		"ten years, a week left":            {3650 * day, 7 * day, day, Critical},
		"one month, new":                    {30 * day, 30 * day, day, None},
		"one month, a week left":            {30 * day, 7 * day, day, Warning},
		"less than two leaf lifetimes":      {36 * time.Hour, 36 * time.Hour, day, Warning},
		"less than one leaf lifetime":       {365 * day, 80 * day, 90 * day, Critical},
		"less than two long leaf lifetimes": {3650 * day, 100 * day, 90 * day, Warning},
		"expired":                           {365 * day, -day, day, Critical},
	} {
		if got := CALevel(now.Add(tc.remaining-tc.lifetime), now.Add(tc.remaining), now, tc.ttl); got != tc.want {
			t.Errorf("%s: %s, want %s", name, got, tc.want)
		}
	}
}
