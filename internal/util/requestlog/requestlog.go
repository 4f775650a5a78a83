// SPDX-License-Identifier: Apache-2.0

// Package requestlog logs HTTP requests for --log-level=debug. Start reading at [Send].
package requestlog

import (
	"context"
	"log/slog"
	"net/http"
	"time"
)

type contextKey struct{}

// NewContext returns a context whose requests [Send] writes to log, at the debug level.
func NewContext(ctx context.Context, log *slog.Logger) context.Context {
	return context.WithValue(ctx, contextKey{}, log)
}

// Send calls send, and logs the request's method, host, path and result. It never logs a header, a query
// or a body, which may hold tokens and secrets.
func Send(request *http.Request, send func(*http.Request) (*http.Response, error)) (*http.Response, error) {
	ctx := request.Context()
	log, ok := ctx.Value(contextKey{}).(*slog.Logger)
	if !ok || !log.Enabled(ctx, slog.LevelDebug) {
		return send(request)
	}
	start := time.Now()
	response, err := send(request)
	result := slog.Any("error", err)
	if err == nil {
		result = slog.Int("status", response.StatusCode)
	}
	log.LogAttrs(ctx, slog.LevelDebug, "request",
		slog.String("method", request.Method), slog.String("host", request.URL.Host), slog.String("path", request.URL.Path),
		result, slog.Duration("took", time.Since(start).Round(time.Millisecond)))
	return response, err
}
