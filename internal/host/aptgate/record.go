// SPDX-License-Identifier: Apache-2.0

package aptgate

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/util/safefs"
)

const (
	stateDir   = install.DefaultStateDir + "/state/packages"
	recordName = "record.json"

	// allowanceLifetime covers one run of unattended-upgrades.
	allowanceLifetime = time.Hour
	// refusalLifetime outlasts the interval of apt's daily job, which renews the alarm if its cause remains.
	refusalLifetime = 36 * time.Hour

	maxReasonLength = 1000
)

// record is what the hook must know without OpenBao.
type record struct {
	MayBeChecked bool      `json:"may_be_checked,omitempty"` // whether apt needs an answer
	Allowed      allowance `json:"allowed,omitzero"`
	Refused      refusal   `json:"refused,omitzero"`
	Diverted     []string  `json:"diverted,omitempty"` // the targets of the diversions that the hook need not ask for

	path  string
	saved string // the content of the file
}

// An allowance holds the incoming files that the answer to the stored list allows. With it, a run of
// unattended-upgrades needs one login, and survives an upgrade of OpenBao itself.
type allowance struct {
	Time    time.Time `json:"time"`
	Digests []string  `json:"sha256"`
}

func (a allowance) includes(files []packagelist.File) bool {
	isMissing := func(f packagelist.File) bool { return !slices.Contains(a.Digests, f.SHA256) }
	return isWithin(a.Time, allowanceLifetime) && !slices.ContainsFunc(files, isMissing)
}

// refusal is the outcome of the last installation, if the hook has refused it.
type refusal struct {
	Time   time.Time `json:"time"`
	Reason string    `json:"reason"`
}

// isWithin reports whether t is in the last period. A time in the future shows that the clock was set back.
func isWithin(t time.Time, period time.Duration) bool {
	age := time.Since(t)
	return age >= 0 && age < period
}

// loadRecord returns the record of the host below root. If that is damaged, the host may be checked.
func loadRecord(root string) *record {
	path := statePath(root, recordName)
	r := new(record)
	err := statedir.ReadJSON(path, r)
	r.path = path
	r.saved = r.encode()
	r.MayBeChecked = r.MayBeChecked || err != nil
	return r
}

func (r *record) encode() string {
	data, _ := json.Marshal(r) // strings and the present time can be encoded
	return string(data) + "\n"
}

// save writes the record if it has changed. The caller must hold the lock.
func (r *record) save() error {
	text := r.encode()
	if text == r.saved {
		return nil
	}
	if err := statedir.ReplaceDurably(r.path, safefs.File{Content: []byte(text), Mode: 0o600, UID: os.Geteuid(), GID: os.Getegid()}); err != nil {
		return err
	}
	r.saved = text
	return nil
}

// lock keeps the hook and the daemon from replacing each other's list.
func (g *Gate) lock(ctx context.Context) (unlock func(), err error) {
	lock, err := statedir.Lock(ctx, filepath.Join("/", g.System.Root, stateDir), "lock")
	if err != nil {
		return nil, err
	}
	return func() { _ = lock.Close() }, nil // closing the descriptor releases the lock
}

// LastRefusal returns why the hook has refused the last installation on the host below root. It returns ""
// if that installation was allowed, or was more than 36 hours before now.
func LastRefusal(root string, now time.Time) string {
	refused := loadRecord(root).Refused
	if now.Sub(refused.Time).Abs() >= refusalLifetime {
		return ""
	}
	return refused.Reason
}

// MayBeChecked reports whether the host below root has its policy, or is about to get it.
func MayBeChecked(root string) bool { return loadRecord(root).MayBeChecked }

// Reset deletes what the host below root has recorded, because its setting has ended. If the setting returns,
// apt again needs no answer until the assignment.
func Reset(root string) error {
	recordErr := safefs.IgnoreNotExist(os.Remove(statePath(root, recordName)))
	failureErr := safefs.IgnoreNotExist(os.Remove(statePath(root, failureName)))
	return errors.Join(recordErr, failureErr)
}
