// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"regexp"
	"strconv"

	"funlab.casa/omen/internal/util/termsafe"
)

// waitPattern matches the log lines in which omen-agent names a service or a command that it waits for.
var waitPattern = regexp.MustCompile(`msg="waiting for [^"]*".*? (?:service|command)=("(?:[^"\\]|\\.)*"|\S+)`)

// maxWaitNotices keeps a host from flooding the operator's terminal.
const maxWaitNotices = 20

// A waitWatcher reads the log of a running omen-agent, which omen otherwise shows only after a failure.
type waitWatcher struct {
	onWait  func(name string)
	line    []byte
	notices int
}

// Write implements io.Writer. It never fails.
func (w *waitWatcher) Write(p []byte) (int, error) {
	for _, b := range p {
		if b == '\n' {
			w.scan(string(w.line))
			w.line = w.line[:0]
		} else if len(w.line) < maxMessageBytes {
			w.line = append(w.line, b)
		}
	}
	return len(p), nil
}

func (w *waitWatcher) scan(line string) {
	match := waitPattern.FindStringSubmatch(line)
	if match == nil || w.notices == maxWaitNotices {
		return
	}
	name := match[1]
	if unquoted, err := strconv.Unquote(name); err == nil {
		name = unquoted
	}
	w.notices++
	w.onWait(termsafe.Line(name))
}
