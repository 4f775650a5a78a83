// SPDX-License-Identifier: Apache-2.0

package join

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// A join that may not wait for its approval leaves its line in a file. A unit goes on with it, also
// after a reboot, and removes the file. The line has no secret.
const (
	waitingUnit = "omen-agent-join.service"
	waitingName = "waiting.json" // beside agent.toml
)

// waiting is the content of that file.
type waiting struct {
	URL    string   `json:"url"`
	Digest string   `json:"digest"`
	Words  []string `json:"words"`
	Device string   `json:"device,omitempty"`
}

func (j *Join) waitingFile() string { return filepath.Join(filepath.Dir(j.Config), waitingName) }

func (j *Join) waitingText() []byte {
	words := slices.Concat(j.Line.Words, program.WordsOf(j.Line.Extras))
	text, _ := json.Marshal(waiting{j.Line.Address + "/v1/" + j.Line.Mount, j.Line.Digest, words, j.Device}) // strings always have a form
	return append(text, '\n')
}

// Start is Run for a line that was typed. If it may not wait for the approval itself, systemd goes
// on with it.
func (j *Join) Start(ctx context.Context) (*Joined, error) {
	done, err := j.Run(ctx)
	if !errors.Is(err, ErrWaiting) || j.Wait || j.Config != config.DefaultPath {
		return done, err
	}
	left, failed := j.leave(ctx)
	if failed != nil {
		j.Log.Warn("cannot have "+waitingUnit+" wait for the approval", "error", failed)
	} else if left {
		return nil, fmt.Errorf("%w: %w", ErrWaiting, ErrContinues)
	}
	return nil, err
}

// ErrContinues means that a unit waits for the approval, and then joins.
var ErrContinues = errors.New(waitingUnit + " joins after it")

// leave hands the line to the unit. It reports false if the host has no such unit, or no systemd.
func (j *Join) leave(ctx context.Context) (bool, error) {
	if err := j.withdrawOther(ctx); err != nil {
		return false, err
	}
	states, err := service.States(ctx, []string{waitingUnit})
	if err != nil || len(states) == 0 || states[0].Load != "loaded" {
		return false, err
	}
	if states[0].Active == "active" { // with this line
		return true, nil
	}
	err = os.MkdirAll(filepath.Dir(j.Config), 0o755)
	if err == nil {
		err = safefs.WriteFile(j.waitingFile(), j.waitingText(), 0o644)
	}
	if err == nil {
		err = service.Enable(ctx, []string{waitingUnit})
	}
	if err == nil {
		err = service.BeginRestart(ctx, waitingUnit)
	}
	return err == nil, err
}

// withdrawOther ends the wait of another line, once this one has turned out to be good. The unit
// undoes what it has begun.
func (j *Join) withdrawOther(ctx context.Context) error {
	if left, err := safefs.ReadFile(j.waitingFile(), maxText); err != nil || bytes.Equal(left, j.waitingText()) {
		return safefs.IgnoreAbsent(err)
	}
	active, err := service.ActiveUnits(ctx, []string{waitingUnit})
	if err == nil && len(active) > 0 {
		var unit service.Controller
		if unit, err = service.Find(ctx, service.Spec{Root: "/", Unit: waitingUnit}); err == nil {
			defer unit.Close()
			err = unit.Stop(ctx)
		}
	}
	if err != nil {
		return err
	}
	return safefs.IgnoreAbsent(os.Remove(j.waitingFile()))
}

// Continue joins by the line that was left, however long the approval takes. The line stays if the
// join is interrupted or the TPM is not ready. Any other failure would restart services again and again.
func (j *Join) Continue(ctx context.Context) (*Joined, error) {
	var left waiting
	text, err := safefs.ReadFile(j.waitingFile(), maxText)
	if err == nil {
		err = json.Unmarshal(text, &left)
	}
	if err == nil {
		j.Line, err = ParseLine(left.URL, left.Digest, left.Words)
	}
	if err != nil {
		return nil, errhint.Errorf(lineHint, "cannot read the line of a join that waits: %w", err)
	}
	j.Device, j.Wait = left.Device, true
	done, err := j.Run(ctx)
	if step, _ := errors.AsType[*agent.StepError](err); ctx.Err() != nil || step != nil && step.Step == agent.StepTPM {
		return done, err
	}
	removeErr := safefs.IgnoreAbsent(os.Remove(j.waitingFile()))
	return done, errors.Join(err, removeErr)
}
