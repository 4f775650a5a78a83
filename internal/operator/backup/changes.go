// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"context"
	"encoding/json/v2"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

// changesFile holds a changesState.
const changesFile = "/var/lib/omen/backup-changes.json"

// changeInterval is the least time between the starts of two backups that changes have caused.
const changeInterval = 10 * time.Minute

// markers has a value for each fleet and for Keylime's runtime policies. A value differs after each change.
type markers map[string]string

type changesState struct {
	Version int     `json:"version"`
	Saved   markers `json:"saved"` // as they were before the last run that has succeeded
	Tried   markers `json:"tried"` // as they were before the last run
	// Failures counts the runs that have failed with the markers in Tried.
	Failures int `json:"failures"`
	// Runs lists the backups that changes have caused, oldest first. Only those are thinned.
	Runs []period `json:"runs"`
	// IsDenied is set while the job's token may not look for changes.
	IsDenied bool `json:"denied"`
}

type period struct {
	From time.Time `json:"from"`
	To   time.Time `json:"to"`
}

func (p period) contains(t time.Time) bool { return !t.Before(p.From) && !t.After(p.To) }

// readChanges returns an empty state if the file is missing or damaged. That costs one backup, and deletes none.
func (m Machine) readChanges() changesState {
	var state changesState
	text, _ := readOptional(m.Path(changesFile))
	if json.Unmarshal(text, &state) != nil || state.Version != formatVersion {
		return changesState{Version: formatVersion}
	}
	return state
}

func (m Machine) writeChanges(state changesState) error {
	text, err := json.Marshal(state)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(m.Path(changesFile)), 0o700); err != nil {
		return err
	}
	return safefs.WriteFile(m.Path(changesFile), text, 0o600)
}

// MayNotSeeChanges reports whether OpenBao has denied the last request of the machine's [Follower].
func (m Machine) MayNotSeeChanges() bool { return m.readChanges().IsDenied }

// A Follower starts the backup's job after a change.
type Follower struct {
	Machine
	Connect func() *openbao.Client // called only on a machine that takes snapshots
	// IsJobRunning reports whether a backup is under way, which may be older than the last change.
	IsJobRunning func(context.Context) (bool, error)
	RunJob       func(context.Context) error
	Now          func() time.Time
	Output       io.Writer
}

// Run looks for changes once, and waits for the backup if it starts one. The job reports its own failure.
func (f Follower) Run(ctx context.Context) error {
	state := f.readChanges()
	current, isDenied := f.readMarkers(ctx, state.Saved)
	if isDenied != state.IsDenied {
		state.IsDenied = isDenied
		if err := f.writeChanges(state); err != nil {
			return err
		}
	}
	if !state.isDue(current, f.Now()) {
		return nil
	}
	if isRunning, err := f.IsJobRunning(ctx); isRunning || err != nil {
		return err
	}
	// The run counts as failed until it has succeeded, so that the limit also holds if this process is killed.
	state.begin(current, f.Now())
	if err := f.writeChanges(state); err != nil {
		return err
	}
	termsafe.Fprintf(f.Output, "Saving a backup, because the fleet or a runtime policy has changed.\n")
	jobErr := f.RunJob(ctx)
	state.Runs[len(state.Runs)-1].To = f.Now()
	if jobErr == nil {
		state.Saved = current
		state.Failures = 0
	}
	return f.writeChanges(state)
}

func (s *changesState) isDue(current markers, now time.Time) bool {
	if maps.Equal(current, s.Saved) {
		return false
	}
	if len(s.Runs) == 0 {
		return true
	}
	wait := changeInterval
	if maps.Equal(current, s.Tried) { // each failure sends an alert, so the wait doubles up to about a day
		wait <<= min(s.Failures, 7)
	}
	elapsed := now.Sub(s.Runs[len(s.Runs)-1].From)
	return elapsed >= wait || elapsed < 0 // the clock may have been set back
}

func (s *changesState) begin(current markers, now time.Time) {
	if !maps.Equal(current, s.Tried) {
		s.Failures = 0
	}
	s.Tried = current
	s.Failures++
	s.Runs = slices.DeleteFunc(s.Runs, func(run period) bool { return now.Sub(run.From) > retention })
	s.Runs = append(s.Runs, period{From: now.Truncate(time.Second)}) // a file's name has whole seconds
}

// readMarkers keeps the saved value of each marker that it cannot read. The fleet check reports a sealed OpenBao,
// and the nightly backup a damaged database.
func (f Follower) readMarkers(ctx context.Context, saved markers) (current markers, isDenied bool) {
	current = markers{}
	maps.Copy(current, saved)
	set := func(name, value string, err error) {
		if err != nil {
			termsafe.Fprintf(f.Output, "cannot look for changes to %s: %s\n", name, err)
			isDenied = isDenied || openbao.IsTokenDenied(err)
		} else if value != "" {
			current[name] = value
		}
	}
	keys, _ := f.optionalKeys() // the job reports the error
	if keys != nil {
		digest, err := f.digestRuntimePolicies(ctx)
		set("runtime policies", digest, err)
	}
	if !f.takesSnapshot(keys) {
		return current, isDenied
	}
	bao := f.Connect()
	fleets := bao.Fleets()
	set("OpenBao", "", bao.Err())
	for _, fleet := range fleets {
		marker := fleet.Changes().Marker
		set(filepath.Join("/", fleet.Namespace, fleet.AuthPath), marker, fleet.Err())
	}
	return current, isDenied
}

// namedPoliciesQuery leaves out the policies that follow the hosts' packages, and those that belong to one agent.
const namedPoliciesQuery = `SELECT 'digest:' || hex(sha3(group_concat(digest))) FROM (
	SELECT hex(sha3(name)) || hex(sha3(ima_policy)) AS digest FROM allowlists
	WHERE name NOT LIKE '` + keylimestate.HostPolicyPrefix + `%' AND name NOT IN (SELECT agent_id FROM verifiermain) ORDER BY name)`

// digestRuntimePolicies returns "" if the machine's archive has no verifier's database.
func (m Machine) digestRuntimePolicies(ctx context.Context) (string, error) {
	file, _, err := m.findVerifierDatabase(ctx)
	if err != nil || file == "" {
		return "", err
	}
	return RunSQL(ctx, file, namedPoliciesQuery)
}
