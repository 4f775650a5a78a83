// SPDX-License-Identifier: Apache-2.0

package journald

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"strconv"
	"strings"

	"github.com/coreos/go-systemd/v22/journal"

	"funlab.casa/omen/internal/util/termsafe"
)

// Connected reports whether standard error of this process is the journal's, as
// JOURNAL_STREAM says (systemd.exec(5)).
func Connected() bool {
	connected, err := journal.StderrIsJournalStream()
	return connected && err == nil
}

// Handler is a slog.Handler that writes to the journal.
type Handler struct {
	minLevel slog.Leveler
	fallback slog.Handler // for what the journal does not take
	prefix   string       // of the groups that are open
	attrs    []attr
	send     Send
}

// Send sends one line: its message, priority and fields.
type Send = func(message string, priority journal.Priority, fields map[string]string) error

// New makes a handler of what is at least of this level. While there is no
// journal, it goes to otherwise.
func New(minLevel slog.Leveler, fallback slog.Handler) *Handler {
	return NewTo(journal.Send, minLevel, fallback)
}

// NewTo is New for another end than the journal of this machine.
func NewTo(send Send, minLevel slog.Leveler, fallback slog.Handler) *Handler {
	return &Handler{minLevel: minLevel, fallback: fallback, send: send}
}

// Enabled implements slog.Handler.
func (h *Handler) Enabled(_ context.Context, level slog.Level) bool {
	return level >= h.minLevel.Level()
}

// WithGroup implements slog.Handler.
func (h *Handler) WithGroup(name string) slog.Handler {
	if name == "" {
		return h
	}
	clone := *h
	clone.prefix, clone.fallback = h.prefix+name+".", h.fallback.WithGroup(name)
	return &clone
}

// WithAttrs implements slog.Handler.
func (h *Handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	clone := *h
	clone.attrs, clone.fallback = h.attrs[:len(h.attrs):len(h.attrs)], h.fallback.WithAttrs(attrs)
	for _, a := range attrs {
		clone.attrs = append(clone.attrs, flatten(h.prefix, a)...)
	}
	return &clone
}

// Handle implements slog.Handler.
func (h *Handler) Handle(ctx context.Context, record slog.Record) error {
	attrs := h.attrs[:len(h.attrs):len(h.attrs)]
	record.Attrs(func(a slog.Attr) bool {
		attrs = append(attrs, flatten(h.prefix, a)...)
		return true
	})
	fields := map[string]string{"SYSLOG_IDENTIFIER": syslogIdentifier}
	maps.Copy(fields, journalFields(attrs))
	err := h.send(formatMessage(record.Message, attrs), journalPriority(record.Level), fields)
	if err != nil {
		fallbackErr := h.fallback.Handle(ctx, record)
		return errors.Join(err, fallbackErr)
	}
	return nil
}

// syslogIdentifier is what journalctl -t goes by, and shows before each line.
const syslogIdentifier = "omen-agent"

// formatMessage returns the line that journalctl shows: the words, then the attributes.
func formatMessage(msg string, attrs []attr) string {
	var b strings.Builder
	b.WriteString(termsafe.Short(msg, maxValueSize))
	for _, a := range attrs {
		if a.hidden {
			continue
		}
		value := a.value
		if value == "" || strings.ContainsAny(value, ` "=`) {
			value = strconv.Quote(value)
		}
		b.WriteString(" " + a.key + "=" + value)
	}
	return b.String()
}

// journalFields names the attributes as the journal wants it. The first of a name stays:
// what an error brings along does not replace what is logged beside it.
func journalFields(attrs []attr) map[string]string {
	fields := map[string]string{}
	for _, a := range attrs {
		name := fieldName(a.key)
		if _, exists := fields[name]; !exists {
			fields[name] = a.value
		}
		if a.messageID != "" {
			fields["MESSAGE_ID"] = a.messageID
		}
	}
	return fields
}

const (
	fieldPrefix  = "OMEN_"
	maxFieldName = 64 // of the journal
)

// fieldName is OMEN_ and the key in capitals; other characters than A-Z, 0-9 become
// an underscore.
func fieldName(key string) string {
	name := fieldPrefix + strings.Map(func(r rune) rune {
		switch {
		case r >= 'a' && r <= 'z':
			return r - 'a' + 'A'
		case r >= 'A' && r <= 'Z' || r >= '0' && r <= '9':
			return r
		}
		return '_'
	}, key)
	return name[:min(len(name), maxFieldName)]
}

func journalPriority(level slog.Level) journal.Priority {
	switch {
	case level >= slog.LevelError:
		return journal.PriErr
	case level >= slog.LevelWarn:
		return journal.PriWarning
	case level >= slog.LevelInfo:
		return journal.PriInfo
	}
	return journal.PriDebug
}

var _ slog.Handler = (*Handler)(nil)
