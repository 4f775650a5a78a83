// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/host/systemtrust"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/shared/observed"
	"funlab.casa/omen/internal/util/sitefile"
)

// Join holds the parameters and the state of one attempt to join a fleet. Set the exported fields,
// then call [Join.Start] or [Join.Run].
type Join struct {
	Command    Command
	ConfigPath string // path of agent.toml
	Version    string // omen-agent's version, for the report to OpenBao
	Device     string // TPM device; "" means the device in agent.toml, or the default
	// Wait makes the join wait for an operator's approval. It also makes the join keep retrying an
	// unavailable server beyond the usual 30 seconds.
	Wait bool
	// OnPendingApproval is called once with the approval code if an operator has to approve this
	// host. willWait is the value of Wait.
	OnPendingApproval func(code attest.Code, willWait bool) error
	// OnUnrecordedKey is like OnPendingApproval, for a login key that an operator has to record. hint tells
	// how. If OnUnrecordedKey is nil, the refusal of the key ends the join.
	OnUnrecordedKey func(key loginkey.Public, hint string, willWait bool) error
	// LocalChecks is [agent.Agent.LocalChecks] for the reports that the join sends. It may be nil.
	LocalChecks func(context.Context, *agent.State) []agent.Alarm
	// WatchProgress is called before the first renewal, so that the caller can display its steps.
	// The join calls stop when the renewal is over.
	WatchProgress func(*agent.Agent) (stop func())
	Log           *slog.Logger

	// TrustRoots lists the fingerprints of retired roots that the operator allows this host to
	// trust again.
	TrustRoots []string

	Customization

	// KeepStopped makes an update leave omen-agent.service stopped if it is not running.
	KeepStopped bool

	document []byte   // cached join document; nil until fetched
	banks    []string // cached PCR banks of the TPM; nil until queried
	noEKCert bool     // whether the host logs in without an EK certificate
}

// Result describes a host after a successful join.
type Result struct {
	AlreadyJoined bool                            `json:"already"` // whether the host had joined before and was left unchanged
	Host          string                          `json:"host"`    // this host's name in OpenBao
	Certificates  []install.Certificate           `json:"certificates"`
	Unverified    []install.UnverifiedCertificate `json:"not_proven,omitempty"` // certificates that no probe has verified yet
	Secrets       []secrets.Status                `json:"secrets,omitempty"`
	SystemRoots   []systemtrust.Root              `json:"system_roots,omitempty"`
	RenewalUnit   string                          `json:"renewer,omitempty"` // systemd unit that renews the certificates; "" without systemd

	// Observed holds the state of each certificate after the join.
	Observed map[string]observed.State `json:"observed,omitempty"`
	// Kept explains why certificates in [Customization.Remove] were not removed, keyed by profile.
	Kept map[string]string `json:"kept,omitempty"`
	// Deleted describes the files that new file names or a new directory have deleted, keyed by certificate.
	Deleted map[string]string `json:"deleted,omitempty"`
	// Profiles holds the profile of each certificate that has another name, as after a rename.
	Profiles map[string]string `json:"profiles,omitempty"`
	// Started holds the units that were stopped before the join and are running now, keyed by certificate.
	Started map[string]string `json:"started,omitempty"`
	// SiteFiles has notes on the site's files that the join has replaced or left.
	SiteFiles []string `json:"site_files,omitempty"`

	incomplete bool // whether the system trust store lacks a root
}

// Sentinel errors that callers can detect with errors.Is.
var (
	ErrWaiting          = errors.New("waiting for an operator's approval")
	ErrInterrupted      = errors.New("interrupted")
	ErrDocumentOutdated = errors.New("the join document has no CA for the server's certificate")

	errRolledBack = errors.New("rolled back an interrupted join that used a different join command")
)

// Run joins the fleet. If the host has already joined with the same document and programs, it only
// fetches missing secrets.
//
// Run does not change the host until OpenBao has admitted it. After that, a failure to install the
// certificates is rolled back. If the process is killed or the power fails, the next Run finishes
// the join.
func (j *Join) Run(ctx context.Context) (*Result, error) {
	if err := config.RestrictApplied(j.ConfigPath); err != nil {
		j.Log.Warn("cannot hide the applied settings from other users", "error", err)
	}
	ctx, notes := sitefile.Collect(ctx)
	result, err := j.runOnce(ctx)
	for errors.Is(err, errRolledBack) {
		result, err = j.runOnce(ctx)
	}
	if result != nil {
		result.SiteFiles = notes.Lines
	}
	if err != nil && ctx.Err() != nil {
		err = fmt.Errorf("%w: %w", ErrInterrupted, err)
	}
	return result, err
}

func (j *Join) runOnce(ctx context.Context) (*Result, error) {
	result, err := j.requestAdmission(ctx)
	if err != nil {
		return nil, wrapNothingChanged(err)
	}
	if result != nil {
		return result, nil
	}
	if err := j.cancelOtherPendingJoin(ctx); err != nil {
		return nil, wrapNothingChanged(err)
	}
	return j.applyJoin(ctx)
}

// requestAdmission logs in until OpenBao admits this host, without changing the host. It runs
// without the join lock, since approval can take arbitrarily long. It returns a non-nil result only
// if the host has already joined and nothing is left to do.
func (j *Join) requestAdmission(ctx context.Context) (*Result, error) {
	h, err := j.inspectHost(ctx, false)
	if err != nil {
		return nil, err
	}
	defer h.close()
	switch remaining := j.changeIfUpToDate(ctx, h); {
	case h.stage == stageJoined && remaining != nil:
		return j.resultIfComplete(ctx, h, remaining)
	// Another join is running or was killed. applyJoin handles both cases once it holds the lock.
	case h.stage == stageJoining:
		return nil, nil //nolint:nilnil // a nil result means that the join must continue
	}
	if err := j.checkPrograms(ctx, h); err != nil {
		return nil, err
	}
	plan, err := j.makePlan(ctx, h)
	if err != nil {
		return nil, err
	}
	return nil, j.obtainAdmission(ctx, plan)
}

// applyJoin changes the host after OpenBao has admitted it. It first acquires the join lock and
// inspects the host again, because a concurrent join may have changed it.
func (j *Join) applyJoin(ctx context.Context) (*Result, error) {
	h, err := j.inspectHost(ctx, true)
	if err != nil {
		return nil, wrapNothingChanged(err)
	}
	defer h.close()
	remaining := j.changeIfUpToDate(ctx, h)
	switch {
	case h.stage == stageJoined && remaining != nil:
		if result, err := j.resultIfComplete(ctx, h, remaining); result != nil || err != nil {
			return result, err
		}
		return j.updateJoinedHost(ctx, h, &plan{rawDocument: h.document, change: *remaining})
	case h.stage == stageJoining && remaining != nil:
		return j.finishFirstJoin(ctx, h, remaining)
	case h.stage == stageJoining:
		if err := j.rollBackFirstJoin(ctx, h); err != nil {
			return nil, fmt.Errorf("could not roll back an interrupted join: %w", h.dir.withBackupPath(err))
		}
		return nil, errRolledBack
	}
	plan, err := j.makePlan(ctx, h)
	if err != nil {
		return nil, wrapNothingChanged(err)
	}
	if plan.isUpdate {
		return j.updateJoinedHost(ctx, h, plan)
	}
	if err := h.stageFirstJoin(plan); err != nil {
		return nil, wrapNothingChanged(err)
	}
	return j.finishFirstJoin(ctx, h, &plan.change)
}

// changeIfUpToDate returns nil unless the host already has the document, trusted roots and settings that
// the join command specifies. The change may still renew certificates.
func (j *Join) changeIfUpToDate(ctx context.Context, h *hostState) *change {
	if !j.matchesDigest(h.document) || j.requestsNewTrustRoot(h) {
		return nil
	}
	c, err := j.computeChange(ctx, h, nil, nil)
	if err != nil || c.changesConfig { // makePlan reports the error
		return nil
	}
	return c
}

func (j *Join) matchesDigest(document []byte) bool {
	return joindoc.Digest(document) == j.Command.Digest
}

// wrapNothingChanged adds a note to err that the host was not changed.
func wrapNothingChanged(err error) error {
	return fmt.Errorf("%w; nothing was changed on this host", err)
}
