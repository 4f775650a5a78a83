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
	"funlab.casa/omen/internal/shared/joindoc"
)

// Join is one host's way into a fleet.
type Join struct {
	Line    Line
	Config  string                                    // path of agent.toml
	Version string                                    // of this program, for the report
	Device  string                                    // of the TPM; "" is that of agent.toml, or the default
	Wait    bool                                      // for an operator's approval, and longer than half a minute for a server that is away
	Waiting func(code attest.Code, goesOn bool) error // hears once that an operator has to approve this host
	Watch   func(*agent.Agent) (end func())           // shows the steps of the first renewal
	Log     *slog.Logger

	// TrustRoots are the fingerprints of retired roots that the operator allows again.
	TrustRoots []string

	document []byte   // once it was fetched
	banks    []string // of the TPM, once it was asked
	noEKCert bool     // the TPM has no EK certificate, and the host logs in with the bare key
}

// Joined is how a host stands that has joined.
type Joined struct {
	Already      bool                  `json:"already"` // it had joined before, and nothing was done
	Host         string                `json:"host"`    // the server's name for this host
	Certificates []install.Certificate `json:"certificates"`
	Doubts       []install.Doubt       `json:"not_proven,omitempty"` // installed, but not verified as served
	Secrets      []secrets.Status      `json:"secrets,omitempty"`
	SystemRoots  []systemtrust.Root    `json:"system_roots,omitempty"`
	Renewer      string                `json:"renewer,omitempty"` // the unit that renews from here on; "": something else has to

	incomplete bool // a certificate is missing, or its installation is not proven
}

// Errors that a caller tells apart.
var (
	ErrWaiting     = errors.New("waiting for an operator's approval")
	ErrInterrupted = errors.New("interrupted")
	ErrOutdated    = errors.New("the join document has no CA for the server's certificate")

	errRolledBack = errors.New("undid an interrupted join with another line")
)

// Run joins. On a host that has joined by this document, for these programs, it does
// nothing. Until OpenBao has let this host in, nothing of it changes; from then on, what
// does not come to its end is taken back. What a kill or a power cut leaves, the next Run
// brings to its end.
func (j *Join) Run(ctx context.Context) (*Joined, error) {
	result, err := j.runOnce(ctx)
	for errors.Is(err, errRolledBack) {
		result, err = j.runOnce(ctx)
	}
	if err != nil && ctx.Err() != nil {
		err = fmt.Errorf("%w: %w", ErrInterrupted, err)
	}
	return result, err
}

func (j *Join) runOnce(ctx context.Context) (*Joined, error) {
	result, err := j.requestAdmission(ctx)
	if err == nil && result == nil {
		err = j.cancelOtherPendingJoin(ctx)
	}
	if err != nil {
		return nil, unchangedError(err)
	}
	if result != nil {
		return result, nil
	}
	return j.applyJoin(ctx)
}

// requestAdmission has OpenBao let this host in, however long that takes, and changes nothing. Where
// all is there already it says how that is.
func (j *Join) requestAdmission(ctx context.Context) (*Joined, error) {
	h, err := j.inspectHost(ctx, false)
	if err != nil {
		return nil, err
	}
	defer h.close()
	switch {
	case h.stage == stageJoined && j.isUpToDate(h):
		return j.resultIfComplete(h)
	case h.stage == stageJoining: // killed, or at work: act will know
		return nil, nil //nolint:nilnil // it has not joined yet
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

// applyJoin changes this host, which was let in. Two lines do so one after the other, and the
// second looks at what the first has left.
func (j *Join) applyJoin(ctx context.Context) (*Joined, error) {
	h, err := j.inspectHost(ctx, true)
	if err != nil {
		return nil, unchangedError(err)
	}
	defer h.close()
	switch upToDate := j.isUpToDate(h); {
	case h.stage == stageJoined && upToDate:
		if result, err := j.resultIfComplete(h); result != nil || err != nil {
			return result, err
		}
		return j.updateJoinedHost(ctx, h, &plan{rawDocument: h.document, configText: h.config.text})
	case h.stage == stageJoining && upToDate:
		return j.finishFirstJoin(ctx, h)
	case h.stage == stageJoining:
		if err := j.rollBackFirstJoin(ctx, h); err != nil {
			return nil, fmt.Errorf("could not undo an interrupted join: %w", h.dir.withBackupPath(err))
		}
		return nil, errRolledBack
	}
	plan, err := j.makePlan(ctx, h)
	if err != nil {
		return nil, unchangedError(err)
	}
	if plan.isUpdate {
		return j.updateJoinedHost(ctx, h, plan)
	}
	if err := h.stageFirstJoin(plan); err != nil {
		return nil, unchangedError(err)
	}
	return j.finishFirstJoin(ctx, h)
}

// isUpToDate reports that agent.toml has this host in the fleet with all words of the line.
func (j *Join) isUpToDate(h *hostState) bool {
	return j.matchesDigest(h.document) && !j.hasUnpinnedTrustRoot(h) && h.config.hasPrograms(j.Line.Words...) && applyEdits(h.config.text, extraEdits(j.Line.Extras)...) == applyEdits(h.config.text)
}

func (j *Join) matchesDigest(document []byte) bool { return joindoc.Digest(document) == j.Line.Digest }

// unchangedError says what an error means for this host.
func unchangedError(err error) error { return fmt.Errorf("%w; nothing was changed on this host", err) }
