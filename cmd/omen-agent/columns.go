// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"
	"strings"

	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/util/termcolor"
	"funlab.casa/omen/internal/util/termsafe"
)

// columnWriter writes labels and text in two columns.
type columnWriter struct{ w io.Writer }

const labelWidth = 14

// writeRow writes a label and its lines of text.
func (w columnWriter) writeRow(label string, lines ...string) {
	for _, line := range lines {
		termsafe.Fprintf(w.w, "%-*s%s\n", labelWidth, label, strings.TrimSpace(line))
		label = ""
	}
}

var levelColors = map[alarm.Level]termcolor.Color{
	alarm.None: termcolor.Green, alarm.Info: termcolor.Cyan, alarm.Warning: termcolor.Yellow, alarm.Critical: termcolor.Red,
}

// writeLevel writes the overall status row, such as "OK" or "WARNING".
func (w columnWriter) writeLevel(level alarm.Level) {
	label := strings.ToUpper(level.String())
	if level == alarm.None {
		label = "OK"
	}
	termsafe.Fprintf(w.w, "%-*s%s\n", labelWidth, "status", termcolor.Paint(w.w, levelColors[level], label))
}
