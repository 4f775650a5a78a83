// SPDX-License-Identifier: Apache-2.0

// Package output lets a program finish its work if standard output cannot be written, and fail
// afterwards. Start reading at [Writer].
package output

import (
	"errors"
	"io"
	"os"
	"os/signal"
	"sync"
	"syscall"

	"funlab.casa/omen/internal/util/errhint"
)

// ExitClosedPipe is the exit code after the reader of a pipe has left early, as head does. A shell shows the
// same code for a program that SIGPIPE has killed.
const ExitClosedPipe = 128 + int(syscall.SIGPIPE)

// CatchSIGPIPE turns a write to a closed pipe into an error. The signal would otherwise kill the program in
// the middle of a change. Child processes are not affected, whereas they would inherit an ignored signal.
func CatchSIGPIPE() { signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) }

// A Writer records its first error instead of returning it, so that the error can neither stop a command nor
// hide the command's own error. It discards all later writes, so that the output has no gap. It is safe for
// concurrent use.
type Writer struct {
	out io.Writer

	mu  sync.Mutex
	err error
}

// NewWriter returns a Writer that writes to out.
func NewWriter(out io.Writer) *Writer { return &Writer{out: out} }

// Write implements io.Writer. It never returns an error.
func (w *Writer) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err == nil {
		_, w.err = w.out.Write(p)
	}
	return len(p), nil
}

// Unwrap returns the underlying writer, so that callers can detect a terminal.
func (w *Writer) Unwrap() io.Writer { return w.out }

// Err returns the error of the first write that has failed, or nil.
func (w *Writer) Err() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.err
}

// Finish returns 0 if all output was written. Otherwise it passes the error to report, and returns that
// function's exit code. It does not report a closed pipe, because the reader has chosen to stop.
func (w *Writer) Finish(report func(error) int) int {
	err := w.Err()
	switch {
	case err == nil:
		return 0
	case errors.Is(err, syscall.EPIPE):
		return ExitClosedPipe
	}
	return report(errhint.Errorf("this error has not undone any change that the command has made", "the output is incomplete: %w", err))
}
