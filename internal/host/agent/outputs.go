// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"

	"funlab.casa/omen/internal/util/safefs"
)

// Outputs records whether the alerts and the metrics of this host get out. Package doctor turns the
// failures into alarms.
type Outputs struct {
	AlarmCommand Output `json:"alarm_command,omitzero"`
	Listener     Output `json:"listener,omitzero"`
	Textfile     Output `json:"textfile,omitzero"`
	// WrittenFiles has a key for each metrics file that the daemon has written and not removed. The
	// value says why the removal failed, and is empty for the file in use.
	WrittenFiles map[string]string `json:"written_files,omitempty"`
}

// Output is the result of the last use of an output.
type Output struct {
	Target  string `json:"target"` // an address, a path, or the digest of a command
	Failure string `json:"failure,omitempty"`
}

// FailureOf returns the failure, unless it is about an earlier setting than target.
func (o Output) FailureOf(target string) string {
	if o.Target != target {
		return ""
	}
	return o.Failure
}

// Outputs returns the recorded state of the outputs.
func (a *Agent) Outputs() Outputs { return a.loadState().Outputs }

const alarmCommandFailed = "the last run of the alarm command failed"

// IsAboutAlarmCommand reports whether the alarm says that the alarm command has failed.
func (a Alarm) IsAboutAlarmCommand() bool {
	return a.Kind == AlarmSetup && strings.HasPrefix(a.Reason, alarmCommandFailed)
}

// AlarmCommandFailure describes the failure of the configured command's last run, or returns "".
func (a *Agent) AlarmCommandFailure() string {
	return a.Outputs().AlarmCommand.FailureOf(a.alarmCommandDigest())
}

func (a *Agent) alarmCommandDigest() string {
	return fmt.Sprintf("%x", sha256.Sum256([]byte(strings.Join(a.config.Alarm.Command, "\x00"))))
}

// exitPattern matches the only part of a command's error that may be recorded. The command's arguments
// and output can hold secrets.
var exitPattern = regexp.MustCompile(`exit status [0-9]+|killed after [0-9]+s`)

// SendAlert calls [Agent.Notify] and records the result. A read-only agent records it too, so that a
// successful test clears the alarm.
func (a *Agent) SendAlert(ctx context.Context, alarm Alarm) error {
	err := a.Notify(ctx, alarm)
	if ctx.Err() != nil {
		return err
	}
	var result Output
	if err != nil {
		withoutOutput := fmt.Sprint(errors.Unwrap(err))
		cause := cmp.Or(exitPattern.FindString(withoutOutput), "no exit status")
		result = Output{a.alarmCommandDigest(), alarmCommandFailed + " (" + cause + "), so an alert was not sent"}
	}
	if result != a.Outputs().AlarmCommand {
		a.updateOutputs(func(o *Outputs) { o.AlarmCommand = result })
	}
	return err
}

// updateOutputs saves a change, and makes the daemon assess it.
func (a *Agent) updateOutputs(update func(*Outputs)) {
	err := a.updateState(func(saved *stateFile) { update(&saved.Outputs) })
	switch {
	case err != nil: // another reconcile pass would only try again, without end
		a.log.Warn("cannot save the status", "error", err)
	case a.OnCheckInNews != nil:
		a.OnCheckInNews()
	default:
		a.WakeDaemon()
	}
}

// RecordMetrics saves the results of publishing the metrics, and removes the metrics files that were
// written under other paths. An output that is turned off is zero.
func (a *Agent) RecordMetrics(listener, textfile Output) {
	previous := a.Outputs()
	files := map[string]string{}
	if textfile.Target != "" && textfile.Failure == "" {
		files[textfile.Target] = ""
	}
	for file := range previous.WrittenFiles {
		if file == textfile.Target {
			files[file] = ""
			continue
		}
		err := removeMetricsFile(a.root(), file)
		leadsElsewhere := errors.Is(err, syscall.ELOOP) || errors.Is(err, syscall.ENOTDIR)
		if err != nil && !leadsElsewhere {
			files[file] = err.Error()
		}
	}
	if listener == previous.Listener && textfile == previous.Textfile && maps.Equal(files, previous.WrittenFiles) {
		return
	}
	a.updateOutputs(func(o *Outputs) {
		o.Listener = listener
		o.Textfile = textfile
		o.WrittenFiles = files
	})
}

// These constants tell a metrics file of omen-agent from any other file.
const (
	MetricsMarker      = "\nomen_build_info{" // part of every metrics file that omen-agent writes
	MaxMetricsFileSize = 1 << 20
)

// removeMetricsFile removes a metrics file, which would otherwise be exported forever. It keeps a
// file that omen-agent did not write. It does not follow symlinks, because another user may own the
// directory.
func removeMetricsFile(root, file string) error {
	if file == "" {
		return nil
	}
	dir, err := safefs.OpenNoSymlinks(filepath.Join(root, filepath.Dir(file)))
	if err != nil {
		return safefs.IgnoreNotExist(err)
	}
	defer dir.Close()
	found, err := dir.Read(filepath.Base(file), MaxMetricsFileSize)
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, safefs.ErrUnsafeFile), errors.Is(err, safefs.ErrTooLarge):
		return nil
	case err != nil:
		return err
	case !bytes.Contains(found.Content, []byte(MetricsMarker)):
		return nil
	}
	return dir.Remove(found.Name)
}
