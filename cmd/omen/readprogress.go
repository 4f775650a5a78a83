// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/termcolor"
)

const (
	readProgressDelay    = 2 * time.Second // a read that ends sooner prints nothing
	readProgressInterval = 250 * time.Millisecond
)

// showReadProgress shows how many hosts bao has read, in one line of standard error, if that is a terminal.
// The caller must print nothing else until it has called stop, which erases the line.
func (s *session) showReadProgress(bao *openbao.Client) (stop func()) {
	if !termcolor.IsTerminal(s.stderr) {
		return func() {}
	}
	var latest atomic.Pointer[openbao.Progress]
	latest.Store(&openbao.Progress{Subject: "records"})
	bao.OnProgress = func(p openbao.Progress) { latest.Store(&p) }

	stopping, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		line := &transientLine{terminal: s.stderr}
		defer line.erase()
		for delay := readProgressDelay; ; delay = readProgressInterval {
			select {
			case <-stopping:
				return
			case <-time.After(delay):
				line.show(describeReadProgress(*latest.Load()))
			}
		}
	}()
	return func() {
		close(stopping)
		<-stopped
	}
}

func describeReadProgress(p openbao.Progress) string {
	if p.Total == 0 {
		return fmt.Sprintf("Reading %s: %d hosts", p.Subject, p.Done)
	}
	return fmt.Sprintf("Reading %s: %d of %d hosts", p.Subject, p.Done, p.Total)
}

// A transientLine is a line that overwrites itself. It uses no escape sequence, so it works on every terminal.
type transientLine struct {
	terminal io.Writer
	text     string
}

func (l *transientLine) show(text string) {
	if text == l.text {
		return
	}
	padding := strings.Repeat(" ", max(0, len(l.text)-len(text)))
	_, _ = io.WriteString(l.terminal, "\r"+text+padding)
	l.text = text
}

func (l *transientLine) erase() {
	if l.text != "" {
		l.show("")
		_, _ = io.WriteString(l.terminal, "\r")
	}
}
