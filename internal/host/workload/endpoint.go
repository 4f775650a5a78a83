// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"funlab.casa/omen/internal/util/errhint"
)

// Unavailable is an error of Settings.SVID that says, in plain words for the process that
// asks, why there is none just now.
type Unavailable struct {
	Says string
	Err  error
}

// Error gives the cause, for the log.
func (u *Unavailable) Error() string { return u.Err.Error() }

// Unwrap gives the cause.
func (u *Unavailable) Unwrap() error { return u.Err }

// reason is what the process is told.
func reason(err error) string {
	var known *Unavailable
	if errors.As(err, &known) {
		return known.Says
	}
	return "no certificate is available"
}

// again is how long a socket that cannot be served is left alone.
const again = time.Minute

// Endpoint serves the Workload API with the settings that it got last.
type Endpoint struct {
	log  *slog.Logger
	next chan *Settings
}

// NewEndpoint makes one that serves nothing yet.
func NewEndpoint(log *slog.Logger) *Endpoint {
	return &Endpoint{log: log, next: make(chan *Settings, 1)}
}

// Use has these settings served from now on, nil none. It is called by one goroutine.
func (e *Endpoint) Use(settings *Settings) {
	select {
	case <-e.next:
	default:
	}
	e.next <- settings
}

// Run serves until ctx ends.
func (e *Endpoint) Run(ctx context.Context) {
	var settings *Settings
	for ctx.Err() == nil {
		settings = e.during(ctx, settings)
	}
}

// during serves until there are other settings, which it returns.
func (e *Endpoint) during(ctx context.Context, settings *Settings) *Settings {
	serving, stop := context.WithCancel(ctx)
	var ended sync.WaitGroup
	if settings != nil {
		ended.Go(func() { e.keep(serving, *settings) })
	}
	defer ended.Wait()
	defer stop()
	select {
	case <-ctx.Done():
		return nil
	case next := <-e.next:
		return next
	}
}

// keep serves, and retries after an error. It logs a repeated error only once.
func (e *Endpoint) keep(ctx context.Context, settings Settings) {
	said := ""
	for {
		err := serve(ctx, settings, e.log)
		if ctx.Err() != nil {
			return
		}
		if err.Error() != said {
			said = err.Error()
			words := []any{"socket", settings.Socket, "error", err}
			if hint := errhint.Of(err); hint != "" {
				words = append(words, "remedy", hint)
			}
			e.log.Error("cannot serve the workload API", words...)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(again):
		}
	}
}

// quietLog keeps repeated events out of the log.
type quietLog struct {
	mutex sync.Mutex
	last  string    // trouble with what is handed out
	at    time.Time // when a refusal was logged last
}

// state logs when the certificate becomes unavailable, or available again.
func (t *quietLog) state(log *slog.Logger, err error) {
	now := ""
	if err != nil {
		now = err.Error()
	}
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if now == t.last {
		return
	}
	t.last = now
	if err != nil {
		log.Warn("workload API: no certificate is available", "cause", err)
		return
	}
	log.Info("workload API: certificate is available again")
}

// refused logs a user that is not listed, once a minute at most.
func (t *quietLog) refused(log *slog.Logger, uid uint32) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if time.Since(t.at) < time.Minute {
		return
	}
	t.at = time.Now()
	log.Warn("workload API: refused a process whose user is not listed", "uid", uid)
}
