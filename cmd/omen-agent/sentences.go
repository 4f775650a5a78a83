// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"

	"funlab.casa/omen/internal/util/termsafe"
)

// sentenceHandler is a slog.Handler that prints messages for an operator at a terminal. It omits times, and
// the attributes of routine messages except for their subjects.
type sentenceHandler struct {
	out   io.Writer
	level slog.Level
	attrs []slog.Attr

	omitsUnverified bool // whether the command's own output has the text of unverifiedMessage
}

// unverifiedMessage is the warning of package install about a certificate that no service presents.
const unverifiedMessage = "certificate is installed, but not verified"

// printsUnverified reports whether a command lists unverified certificates in its result.
func printsUnverified(command string) bool {
	name, _, _ := strings.Cut(command, " ")
	return name == "join" || name == "renew" || name == "rollback"
}

// subjectKeys lists the attributes that say what a message is about.
var subjectKeys = []string{"certificate", "certificates", "secret", "secrets", "service", "file", "path", "command", "code"}

// Enabled implements slog.Handler.
func (h sentenceHandler) Enabled(_ context.Context, level slog.Level) bool { return level >= h.level }

// WithAttrs implements slog.Handler.
func (h sentenceHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	h.attrs = slices.Concat(h.attrs, attrs)
	return h
}

// WithGroup implements slog.Handler. Sentences have no groups.
func (h sentenceHandler) WithGroup(string) slog.Handler { return h }

// Handle implements slog.Handler.
func (h sentenceHandler) Handle(_ context.Context, r slog.Record) error {
	if h.omitsUnverified && r.Message == unverifiedMessage {
		return nil
	}
	attrs := slices.Concat(h.attrs, slices.Collect(r.Attrs))
	var details, causes, hints []string
	for _, a := range attrs {
		switch value := formatAttr(a); {
		case value == "" || a.Key == "event":
		case a.Key == "hint" || a.Key == "remedy" || a.Key == "note":
			hints = append(hints, value)
		case a.Key == "error" || a.Key == "cause" || a.Key == "reason":
			causes = append(causes, value)
		case slices.Contains(subjectKeys, a.Key):
			details = append(details, value)
		case r.Level >= slog.LevelWarn:
			details = append(details, a.Key+" "+value)
		}
	}
	text := r.Message
	if len(details) > 0 {
		text += " (" + strings.Join(details, ", ") + ")"
	}
	text = strings.Join(append([]string{text}, causes...), ": ")
	var out strings.Builder
	termsafe.Fprintf(&out, "%s\n", withLevel(text, r.Level))
	for _, hint := range hints {
		termsafe.Fprintf(&out, "  hint: %s\n", termsafe.Lines(hint, "    "))
	}
	_, err := io.WriteString(h.out, out.String())
	return err
}

func formatAttr(a slog.Attr) string {
	switch value := a.Value.Resolve().Any().(type) {
	case nil:
		return ""
	case []string:
		return strings.Join(value, ", ")
	default:
		return fmt.Sprint(value)
	}
}

func withLevel(text string, level slog.Level) string {
	switch {
	case level >= slog.LevelError:
		return "error: " + text
	case level >= slog.LevelWarn:
		return "warning: " + text
	case text == "":
		return ""
	}
	return strings.ToUpper(text[:1]) + text[1:] + "."
}
