// SPDX-License-Identifier: Apache-2.0

// Package aptgate keeps OpenBao's list of a host's packages up to date, and lets apt install a package only
// after Keylime's verifier allows it.
//
// Start with [Gate.Allow] in hook.go, which apt and dpkg wait for. [Loop] is the daemon's part: it sends the
// list after other changes. The two share a lock and a [record].
//
// # Before the policy is assigned
//
// apt must work without OpenBao until the host has a policy, and must not afterwards. The host therefore has
// to know first. When the controller's checks have passed, it answers with the stage "assigning". The daemon
// then records that apt needs an answer from now on, and sends a list that is marked as ready. The controller
// assigns a policy only for such a list.
package aptgate

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/dpkg"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
)

// ErrExempt means that the host may install anything, because OpenBao has said that the host is quarantined,
// is unknown or lacks the setting.
var ErrExempt = errors.New("this host's programs are not checked")

// A Server stores this host's list. Its methods return [ErrExempt] if OpenBao keeps no list for the host.
type Server interface {
	Read(ctx context.Context, scope bao.PackageScope) (*keylimestate.PackageStatus, error)
	Write(ctx context.Context, text string) (*keylimestate.PackageStatus, error)
	// Forget drops the token, if there is one.
	Forget()
}

// Gate decides on the installations of one host.
type Gate struct {
	System dpkg.System
	Server Server
	Log    *slog.Logger
}

// stored is what OpenBao has for this host.
type stored struct {
	*keylimestate.PackageStatus
	list packagelist.List // empty if there is none
}

// answer returns the controller's answer, or nil if that is about an earlier list.
func (s stored) answer() *keylimestate.Programs {
	if s.Answer == nil || s.Digest == "" || s.Answer.List != s.Digest {
		return nil
	}
	return s.Answer
}

func (s stored) stage() keylimestate.Stage {
	if s.Answer == nil {
		return keylimestate.StageNoList
	}
	return s.Answer.Stage
}

func (s stored) isChecked() bool { return s.Answer.IsAssigned() }

// mayBeChecked reports whether the host has its policy, or may get it at any time. The controller may still
// be working on a ready list until it has answered a later one.
func (s stored) mayBeChecked(r *record) bool {
	if s.isChecked() || s.list.Ready {
		return true
	}
	return r.MayBeChecked && s.answer() == nil
}

// readable returns a list without the fields that the controller is not known to read.
func (s stored) readable(list packagelist.List) packagelist.List {
	if s.Answer == nil || s.Answer.ListFormat < packagelist.Format {
		list.Kernel = ""
		list.UserJobs = nil
	}
	return list
}

func (g *Gate) read(ctx context.Context) (stored, error) {
	status, err := g.Server.Read(ctx, bao.AnswerAndList)
	if err != nil {
		return stored{}, err
	}
	list, err := packagelist.Parse(status.List)
	if err != nil { // there is none, or it is from a later omen-agent; the caller replaces it
		list = new(packagelist.List)
	}
	return stored{status, *list}, nil
}

// write replaces the stored list, which ends what an earlier answer has allowed.
func (g *Gate) write(ctx context.Context, r *record, list packagelist.List) (stored, error) {
	list.Time = time.Now()
	text := list.String()
	if _, err := packagelist.Parse(text); err != nil {
		return stored{}, FinalError{err}
	}
	r.Allowed = allowance{}
	r.Diverted = targets(list.Diversions)
	r.MayBeChecked = r.MayBeChecked || list.Ready
	if err := r.save(); err != nil {
		return stored{}, FinalError{fmt.Errorf("save the state: %w", err)}
	}
	status, err := g.Server.Write(ctx, text)
	if err != nil {
		return stored{}, err
	}
	g.Log.Info("sent the list of packages", "installed", len(list.Installed), "incoming", len(list.Incoming))
	return stored{status, list}, nil
}

// A FinalError is a failure that waiting does not end.
type FinalError struct{ Err error }

// Error returns the message of the cause.
func (e FinalError) Error() string { return e.Err.Error() }
