// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/sleep"
)

// UnavailableError is an error that Settings.SVID can return to explain why no SVID is available at
// the moment. Message is sent to the client and must be plain ASCII. Err is only logged.
type UnavailableError struct {
	Message string
	Err     error
}

// Error returns the message of the underlying error, which is meant for the log.
func (u *UnavailableError) Error() string { return u.Err.Error() }

// Unwrap returns the underlying error.
func (u *UnavailableError) Unwrap() error { return u.Err }

// clientMessage returns the message to send to a client for an error from Settings.SVID. Any error
// other than an UnavailableError gets a generic message.
func clientMessage(err error) string {
	if unavailableErr, ok := errors.AsType[*UnavailableError](err); ok {
		return unavailableErr.Message
	}
	return "no certificate is available"
}

// retryInterval is the delay before the endpoint tries again to serve a socket after an error.
const retryInterval = time.Minute

// Endpoint runs the Workload API server, and restarts it whenever it receives new settings.
type Endpoint struct {
	log  *slog.Logger
	next chan *Settings
}

// NewEndpoint returns an Endpoint that serves nothing until [Endpoint.Use] provides settings.
func NewEndpoint(log *slog.Logger) *Endpoint {
	return &Endpoint{log: log, next: make(chan *Settings, 1)}
}

// Use replaces the endpoint's settings. Passing nil stops the server. Use must not be called
// concurrently.
func (e *Endpoint) Use(settings *Settings) {
	select {
	case <-e.next:
	default:
	}
	e.next <- settings
}

// Run serves the Workload API with the most recent settings until ctx is done.
func (e *Endpoint) Run(ctx context.Context) {
	var settings *Settings
	for ctx.Err() == nil {
		settings = e.serveUntilChanged(ctx, settings)
	}
}

// serveUntilChanged serves with the given settings until new settings arrive or ctx is done. It
// waits for the server to stop, then returns the new settings, or nil if ctx is done.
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

// serveWithRetry serves until ctx is done, and retries after each error. It logs consecutive
// identical errors only once.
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
		if !sleep.For(ctx, retryInterval) {
			return
		}
	}
}

// logLimiter suppresses repeated log messages.
type logLimiter struct {
	mutex         sync.Mutex
	lastErr       string    // last logged SVID error; "" while the SVID is available
	lastRejection time.Time // when a rejected client was last logged
}

// logAvailability logs when the SVID becomes unavailable, when the cause changes, and when the SVID
// becomes available again.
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

// logRejection logs a request from an unlisted user, at most once per minute across all users.
func (l *logLimiter) logRejection(log *slog.Logger, uid uint32) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if time.Since(l.lastRejection) < time.Minute {
		return
	}
	l.lastRejection = time.Now()
	log.Warn("workload API: refused a process whose user is not listed", "uid", uid)
}
