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

// clientMessage is what the process is told.
func clientMessage(err error) string {
	var unavailableErr *Unavailable
	if errors.As(err, &unavailableErr) {
		return unavailableErr.Says
	}
	return "no certificate is available"
}

// retryInterval is how long a socket that cannot be served is left alone.
const retryInterval = time.Minute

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
		settings = e.serveUntilChanged(ctx, settings)
	}
}

// serveUntilChanged serves until there are other settings, which it returns.
func (e *Endpoint) serveUntilChanged(ctx context.Context, settings *Settings) *Settings {
	serveCtx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	if settings != nil {
		wg.Go(func() { e.serveWithRetry(serveCtx, *settings) })
	}
	defer wg.Wait()
	defer cancel()
	select {
	case <-ctx.Done():
		return nil
	case next := <-e.next:
		return next
	}
}

// serveWithRetry serves, and retries after an error. It logs a repeated error only once.
func (e *Endpoint) serveWithRetry(ctx context.Context, settings Settings) {
	lastLogged := ""
	for {
		err := serve(ctx, settings, e.log)
		if ctx.Err() != nil {
			return
		}
		if err.Error() != lastLogged {
			lastLogged = err.Error()
			attrs := []any{"socket", settings.Socket, "error", err}
			if hint := errhint.Of(err); hint != "" {
				attrs = append(attrs, "remedy", hint)
			}
			e.log.Error("cannot serve the workload API", attrs...)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(retryInterval):
		}
	}
}

// logLimiter keeps repeated events out of the log.
type logLimiter struct {
	mutex         sync.Mutex
	lastErr       string    // trouble with what is handed out
	lastRejection time.Time // when a refusal was logged last
}

// logAvailability logs when the certificate becomes unavailable, or available again.
func (l *logLimiter) logAvailability(log *slog.Logger, err error) {
	errText := ""
	if err != nil {
		errText = err.Error()
	}
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if errText == l.lastErr {
		return
	}
	l.lastErr = errText
	if err != nil {
		log.Warn("workload API: no certificate is available", "cause", err)
		return
	}
	log.Info("workload API: certificate is available again")
}

// logRejection logs a user that is not listed, once a minute at most.
func (l *logLimiter) logRejection(log *slog.Logger, uid uint32) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if time.Since(l.lastRejection) < time.Minute {
		return
	}
	l.lastRejection = time.Now()
	log.Warn("workload API: refused a process whose user is not listed", "uid", uid)
}
