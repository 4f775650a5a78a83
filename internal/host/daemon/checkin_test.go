// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// register is a host whose certificates have their names from OpenBao.
type register struct {
	*machine
	last   time.Time
	reads  []time.Time
	answer error

	secrets bool
}

func (r *register) HasSecrets() bool { return r.secrets }

func (r *register) LastLogin() time.Time { return r.last }

func (r *register) CheckIn(context.Context) error {
	r.reads = append(r.reads, time.Now())
	if r.answer == nil {
		r.last = r.Now()
	}
	return r.answer
}

// read reads names while act happens, in time that takes none.
func (r *register) read(act func(*CheckIns)) (said string) {
	var log bytes.Buffer
	ctx, stop := context.WithCancel(r.t.Context())
	n := NewCheckIns(r, slog.New(slog.NewTextHandler(&log, nil)), hint)
	n.Use(r)
	ended := make(chan struct{})
	go func() { defer close(ended); n.Run(ctx) }()
	synctest.Wait()
	act(n)
	stop()
	<-ended
	return log.String()
}

// TestNamesAreReadEveryHour: early enough that the next look finds them within the hour, and
// not by all hosts at once.
func TestNamesAreReadEveryHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &register{machine: newMachine(t), last: time.Now()}
		r.read(func(*CheckIns) { after(10 * 24 * time.Hour) })
		least, longest := time.Hour, time.Duration(0)
		for i := 1; i < len(r.reads); i++ {
			gap := r.reads[i].Sub(r.reads[i-1])
			least, longest = min(least, gap), max(longest, gap)
		}
		if len(r.reads) < 10*24 || least < 30*time.Minute || longest > time.Hour-lookAgain || longest-least < 5*time.Minute {
			t.Errorf("%d times, %s to %s apart", len(r.reads), least, longest)
		}
	})
}

// TestNoCheckInBeforeTheFirstRenewal: such a host has nothing to read or to report.
func TestNoCheckInBeforeTheFirstRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &register{machine: newMachine(t)}
		r.read(func(n *CheckIns) {
			after(5 * time.Hour)
			if len(r.reads) != 0 {
				t.Errorf("read at %v", r.reads)
			}
			next := &register{machine: r.machine, last: time.Now().Add(-48 * time.Hour)}
			n.Use(next)
			if after(20 * time.Minute); len(next.reads) != 1 {
				t.Errorf("after two days, and another configuration: %d times", len(next.reads))
			}
		})
	})
}

// TestNamesThatCannotBeRead: it is told once, and tried again without haste, whatever the
// clock shows.
func TestNamesThatCannotBeRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &register{machine: newMachine(t), last: time.Now(), answer: errors.New("no answer")}
		said := r.read(func(*CheckIns) {
			after(2 * time.Hour)
			r.setClock(-24 * time.Hour)
			after(22 * time.Hour)
		})
		if n := len(r.reads); n < 24 || n > 24*60 || strings.Count(said, "cannot check in with OpenBao") != 1 {
			t.Errorf("%d times:\n%s", n, said)
		}
	})
}

// TestNewsAreReportedSoon: within a minute, but not sooner than a failure allows.
func TestNewsAreReportedSoon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &register{machine: newMachine(t), last: time.Now(), answer: denied(time.Now())}
		r.read(func(c *CheckIns) {
			for range 2 {
				c.Soon()
				if after(atLeast + time.Second); len(r.reads) != 1 {
					t.Errorf("checked in at %v", r.reads)
				}
			}
		})
	})
}

// TestSecretsAreReadEveryTenMinutes: from the start on, also before a renewal has succeeded, and
// whatever the answer is.
func TestSecretsAreReadEveryTenMinutes(t *testing.T) {
	for name, row := range map[string]struct {
		answer error
		least  time.Duration
	}{"read": {nil, 8 * time.Minute}, "refused": {denied(time.Now()), 8 * time.Minute}, "away": {errors.New("no answer"), time.Minute}} {
		synctest.Test(t, func(t *testing.T) {
			r, start := &register{machine: newMachine(t), secrets: true, answer: row.answer}, time.Now()
			r.read(func(*CheckIns) { after(24 * time.Hour) })
			least, longest := time.Hour, time.Duration(0)
			for i := 1; i < len(r.reads); i++ {
				gap := r.reads[i].Sub(r.reads[i-1])
				least, longest = min(least, gap), max(longest, gap)
			}
			if first := r.reads[0].Sub(start); first > 2*time.Minute || least < row.least || longest > 10*time.Minute || longest-least < time.Minute {
				t.Errorf("%s: first after %s, then %s to %s apart", name, first, least, longest)
			}
		})
	}
}
