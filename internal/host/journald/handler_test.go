// SPDX-License-Identifier: Apache-2.0

package journald

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/coreos/go-systemd/v22/journal"
	"github.com/google/go-cmp/cmp"
)

// fakeJournal records the last entry that was sent to it.
type fakeJournal struct {
	message  string
	priority journal.Priority
	fields   map[string]string
	err      error
}

func (j *fakeJournal) send(message string, priority journal.Priority, fields map[string]string) error {
	j.message = message
	j.priority = priority
	j.fields = fields
	return j.err
}

func newTestLogger(j *fakeJournal) (*slog.Logger, *bytes.Buffer) {
	var fallback bytes.Buffer
	return slog.New(NewWithSender(j.send, slog.LevelInfo, slog.NewTextHandler(&fallback, nil))), &fallback
}

type stepError struct{ error }

func (stepError) LogAttrs() []slog.Attr {
	return []slog.Attr{slog.String("step", "login"), slog.String("certificate", "of the error")}
}

type testEvent string

func (testEvent) MessageID() string { return "0123456789abcdef0123456789abcdef" }

func TestAttributesBecomeJournalFields(t *testing.T) {
	got := new(fakeJournal)
	log, _ := newTestLogger(got)
	log = log.With("host", "spire").WithGroup("a").With("b", 1)
	failure := fmt.Errorf("around: %w", stepError{errors.New("no")})
	log.Error("renewal failed", "event", testEvent("failed"), "certificate", "verifier", "error", failure, "next", 2*time.Minute,
		"names", []string{"x", "y"}, slog.Group("g", "at", time.Unix(0, 0).UTC()), "empty", "", "key with ümlaut", true)
	want := map[string]string{
		"SYSLOG_IDENTIFIER": "omen-agent", "MESSAGE_ID": "0123456789abcdef0123456789abcdef", "OMEN_HOST": "spire", "OMEN_A_B": "1",
		"OMEN_A_EVENT": "failed", "OMEN_A_CERTIFICATE": "verifier", "OMEN_A_ERROR": "around: no", "OMEN_STEP": "login",
		"OMEN_CERTIFICATE": "of the error", "OMEN_A_NEXT": "2m0s", "OMEN_A_NAMES": "x, y", "OMEN_A_G_AT": "1970-01-01T00:00:00Z",
		"OMEN_A_EMPTY": "", "OMEN_A_KEY_WITH__MLAUT": "true",
	}
	if diff := cmp.Diff(want, got.fields); diff != "" {
		t.Error(diff)
	}
	if want := `renewal failed host=spire a.b=1 a.event=failed a.certificate=verifier a.error="around: no" a.next=2m0s a.names="x, y" a.g.at=1970-01-01T00:00:00Z a.empty="" a.key with ümlaut=true`; got.message != want {
		t.Errorf("%s\n%s", got.message, want)
	}
	if got.priority != journal.PriErr {
		t.Errorf("priority %d", got.priority)
	}
}

func TestErrorAttrsDoNotOverrideLoggedAttrs(t *testing.T) {
	got := new(fakeJournal)
	log, _ := newTestLogger(got)
	log.Warn("x", "error", stepError{errors.New("no")}, "certificate", "logged")
	log.Warn("x", "certificate", "logged", "error", stepError{errors.New("no")})
	if got.fields["OMEN_CERTIFICATE"] != "logged" || strings.Contains(got.message, "of the error") {
		t.Errorf("%v, %s", got.fields, got.message)
	}
}

func TestLevelsMapToPriorities(t *testing.T) {
	for level, want := range map[slog.Level]journal.Priority{
		slog.LevelInfo: journal.PriInfo, slog.LevelWarn: journal.PriWarning, slog.LevelError: journal.PriErr, slog.LevelError + 4: journal.PriErr,
	} {
		got := new(fakeJournal)
		log, _ := newTestLogger(got)
		log.Log(context.Background(), level, "x")
		if got.priority != want {
			t.Errorf("%s: %d", level, got.priority)
		}
	}
	got := new(fakeJournal)
	log, _ := newTestLogger(got)
	log.Debug("x")
	if got.message != "" {
		t.Error("debug is sent at level info")
	}
}

func TestFallbackIsUsedIfSendFails(t *testing.T) {
	got := &fakeJournal{err: errors.New("no socket")}
	log, fallback := newTestLogger(got)
	log.With("host", "spire").Info("renewed", "generation", 3)
	if text := fallback.String(); !strings.Contains(text, "renewed host=spire generation=3") {
		t.Errorf("%q", text)
	}
}

type opaqueValue struct{ secret string }

func TestOpaqueValuesLogOnlyTheirType(t *testing.T) {
	got := new(fakeJournal)
	log, _ := newTestLogger(got)
	s := opaqueValue{"do not tell"}
	log.Info("x", "struct", s, "pointer", &s, "map", map[string]string{"k": "do not tell"}, "func", func() {}, "list", []opaqueValue{s}, "bytes", []byte("do not tell"), "nil", (*opaqueValue)(nil))
	if all := got.message + fmt.Sprint(got.fields); strings.Contains(all, "do not tell") {
		t.Error(all)
	}
	if got.fields["OMEN_BYTES"] != "[11 bytes]" || got.fields["OMEN_STRUCT"] != "[journald.opaqueValue]" {
		t.Errorf("%v", got.fields)
	}
}

func TestLongValuesAndFieldNamesAreTruncated(t *testing.T) {
	got := new(fakeJournal)
	log, _ := newTestLogger(got)
	log.Info("x", "long", strings.Repeat("ü", maxValueSize), strings.Repeat("k", 100), "y")
	if size := len(got.fields["OMEN_LONG"]); size > maxValueSize || size < maxValueSize-8 {
		t.Errorf("%d bytes", size)
	}
	for name := range got.fields {
		if len(name) > maxFieldNameLength {
			t.Errorf("%s", name)
		}
	}
}
