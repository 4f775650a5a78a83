// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"time"

	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

// AlarmTest is the kind that doctor gives to the command of [alarm]. No look raises it.
const AlarmTest AlarmKind = "test"

const (
	alarmCommandTimeout     = 30 * time.Second
	maxAlarmReasonSize      = 512 // bytes
	notificationLogFileName = "told-alarms"
)

// CheckAlarmCommand returns why the command of [alarm] cannot be run. It has to be configured.
func (a *Agent) CheckAlarmCommand() error {
	command := service.AlarmCommand{Words: a.config.Alarm.Command}
	if err := command.Check(); err != nil {
		return err
	}
	return a.config.Alarm.Untrusted()
}

// Tell runs the command of [alarm] for an alarm, and waits for its end.
func (a *Agent) Tell(ctx context.Context, alarm Alarm) error {
	if err := a.CheckAlarmCommand(); err != nil { // the program may have come after agent.toml was read
		return err
	}
	hostname, _ := os.Hostname() //nolint:errcheck // then there is no name
	return service.AlarmCommand{Words: a.config.Alarm.Command, Patience: alarmCommandTimeout, Env: []string{
		"OMEN_HOST=" + termsafe.Line(cmp.Or(a.loadState().Host, hostname)),
		"OMEN_LEVEL=" + alarm.Level.String(),
		"OMEN_KIND=" + termsafe.Line(string(alarm.Kind)),
		"OMEN_CERTIFICATE=" + termsafe.Line(alarm.Certificate),
		"OMEN_REASON=" + termsafe.Short(alarm.Reason, maxAlarmReasonSize),
	}}.Run(ctx, a.root())
}

// Told is what the command of [alarm] was run for. It is kept on the disk, so that a restart neither
// repeats an alarm nor hides its end.
type Told struct {
	Last   time.Time   `json:"last"` // when the command was last started
	Alarms []ToldAlarm `json:"alarms"`
}

// ToldAlarm is the last run of the command for one alarm.
type ToldAlarm struct {
	Alarm
	At       time.Time `json:"at"`
	Failures int       `json:"failures,omitempty"` // in a row
}

// Told returns what KeepTold has stored.
func (a *Agent) Told() (log Told) {
	if err := statedir.ReadJSON(filepath.Join(a.tpm.StateDir, notificationLogFileName), &log); err != nil {
		a.log.Warn("cannot read which alarms were told", "error", err)
	}
	return log
}

// KeepTold stores what was told. A failure is only logged: a full disk must not silence an alarm.
func (a *Agent) KeepTold(log Told) {
	if err := a.writeStateJSON(notificationLogFileName, log); err != nil {
		a.log.Warn("cannot save which alarms were told", "error", err)
	}
}

// writeStateJSON replaces a file in the state folder that only one goroutine writes.
func (a *Agent) writeStateJSON(name string, value any) error {
	data, err := json.Marshal(value)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(a.tpm.StateDir, 0o700); err != nil {
		return err
	}
	return safefs.WriteFile(filepath.Join(a.tpm.StateDir, name), append(data, '\n'), 0o600)
}
