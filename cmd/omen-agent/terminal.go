// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

// isTerminal reports whether a person looks at what is written there.
func isTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	if !ok {
		return false
	}
	_, err := unix.IoctlGetTermios(int(f.Fd()), unix.TCGETS)
	return err == nil
}

// supportsColor reports whether colours are welcome there (https://no-color.org).
func supportsColor(w io.Writer) bool {
	return os.Getenv("NO_COLOR") == "" && os.Getenv("TERM") != "dumb" && isTerminal(w)
}

// A statusLine is a terminal whose last line says what is being done. What is
// written goes above it.
type statusLine struct {
	mu   sync.Mutex
	out  io.Writer
	line string
}

// eraseLine goes to the beginning of the line and clears it (ECMA-48: EL).
const eraseLine = "\r\x1b[K"

// Write implements io.Writer.
func (b *statusLine) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.line == "" {
		return b.out.Write(p)
	}
	if _, err := io.WriteString(b.out, eraseLine); err != nil {
		return 0, err
	}
	n, err := b.out.Write(p)
	if err == nil {
		_, err = io.WriteString(b.out, b.line)
	}
	return n, err
}

// set replaces the line; "" takes it away.
func (b *statusLine) set(line string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.line == "" && line == "" {
		return
	}
	_, _ = io.WriteString(b.out, eraseLine+line) // the terminal may be gone
	b.line = line
}
