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
	pendingJoinUnit = "omen-agent-join.service"
	pendingJoinName = "waiting.json" // beside agent.toml
)

// pendingJoin is the content of that file.
type pendingJoin struct {
	URL    string   `json:"url"`
	Digest string   `json:"digest"`
	Words  []string `json:"words"`
	Device string   `json:"device,omitempty"`
}

func (j *Join) pendingJoinPath() string {
	return filepath.Join(filepath.Dir(j.Config), pendingJoinName)
}

func (j *Join) encodePendingJoin() []byte {
	args := slices.Concat(j.Line.Words, program.WordsOf(j.Line.Extras))
	data, _ := json.Marshal(pendingJoin{j.Line.Address + "/v1/" + j.Line.Mount, j.Line.Digest, args, j.Device}) // strings always have a form
	return append(data, '\n')
}

// Start is Run for a line that was typed. If it may not wait for the approval itself, systemd goes
// on with it.
func (j *Join) Start(ctx context.Context) (*Joined, error) {
	result, err := j.Run(ctx)
	if !errors.Is(err, ErrWaiting) || j.Wait || j.Config != config.DefaultPath {
		return result, err
	}
	handedOver, handOverErr := j.handOverToUnit(ctx)
	if handOverErr != nil {
		j.Log.Warn("cannot have "+pendingJoinUnit+" wait for the approval", "error", handOverErr)
	} else if handedOver {
		return nil, fmt.Errorf("%w: %w", ErrWaiting, ErrContinues)
	}
	return nil, err
}

// ErrContinues means that a unit waits for the approval, and then joins.
var ErrContinues = errors.New(pendingJoinUnit + " joins after it")

// handOverToUnit hands the line to the unit. It reports false if the host has no such unit, or no systemd.
func (j *Join) handOverToUnit(ctx context.Context) (bool, error) {
	if err := j.cancelOtherPendingJoin(ctx); err != nil {
		return false, err
	}
	states, err := service.States(ctx, []string{pendingJoinUnit})
	if err != nil || len(states) == 0 || states[0].Load != "loaded" {
		return false, err
	}
	if states[0].Active == "active" { // with this line
		return true, nil
	}
	err = os.MkdirAll(filepath.Dir(j.Config), 0o755)
	if err == nil {
		err = safefs.WriteFile(j.pendingJoinPath(), j.encodePendingJoin(), 0o644)
	}
	if err == nil {
		err = service.Enable(ctx, []string{pendingJoinUnit})
	}
	if err == nil {
		err = service.BeginRestart(ctx, pendingJoinUnit)
	}
	return err == nil, err
}

// cancelOtherPendingJoin ends the wait of another line, once this one has turned out to be good. The unit
// undoes what it has begun.
func (j *Join) cancelOtherPendingJoin(ctx context.Context) error {
	if pending, err := safefs.ReadFile(j.pendingJoinPath(), maxFileSize); err != nil || bytes.Equal(pending, j.encodePendingJoin()) {
		return safefs.IgnoreAbsent(err)
	}
	active, err := service.ActiveUnits(ctx, []string{pendingJoinUnit})
	if err == nil && len(active) > 0 {
		var unit service.Controller
		if unit, err = service.Find(ctx, service.Spec{Root: "/", Unit: pendingJoinUnit}); err == nil {
			defer unit.Close()
			err = unit.Stop(ctx)
		}
	}
	if err != nil {
		return err
	}
	return safefs.IgnoreAbsent(os.Remove(j.pendingJoinPath()))
}

// Continue joins by the line that was left, however long the approval takes. The line stays if the
// join is interrupted or the TPM is not ready. Any other failure would restart services again and again.
func (j *Join) Continue(ctx context.Context) (*Joined, error) {
	var pending pendingJoin
	data, err := safefs.ReadFile(j.pendingJoinPath(), maxFileSize)
	if err == nil {
		err = json.Unmarshal(data, &pending)
	}
	if err == nil {
		j.Line, err = ParseLine(pending.URL, pending.Digest, pending.Words)
	}
	if err != nil {
		return nil, errhint.Errorf(commandHint, "cannot read the line of a join that waits: %w", err)
	}
	j.Device, j.Wait = pending.Device, true
	result, err := j.Run(ctx)
	if stepErr, _ := errors.AsType[*agent.StepError](err); ctx.Err() != nil || stepErr != nil && stepErr.Step == agent.StepTPM {
		return result, err
	}
	removeErr := safefs.IgnoreAbsent(os.Remove(j.pendingJoinPath()))
	return result, errors.Join(err, removeErr)
}
