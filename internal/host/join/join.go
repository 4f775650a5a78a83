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

	errTakenBack = errors.New("undid an interrupted join with another line")
)

// Run joins. On a host that has joined by this document, for these programs, it does
// nothing. Until OpenBao has let this host in, nothing of it changes; from then on, what
// does not come to its end is taken back. What a kill or a power cut leaves, the next Run
// brings to its end.
func (j *Join) Run(ctx context.Context) (*Joined, error) {
	done, err := j.run(ctx)
	for errors.Is(err, errTakenBack) {
		done, err = j.run(ctx)
	}
	if err != nil && ctx.Err() != nil {
		err = fmt.Errorf("%w: %w", ErrInterrupted, err)
	}
	return done, err
}

func (j *Join) run(ctx context.Context) (*Joined, error) {
	done, err := j.ask(ctx)
	if err == nil && done == nil {
		err = j.withdrawOther(ctx)
	}
	if err != nil {
		return nil, untouched(err)
	}
	if done != nil {
		return done, nil
	}
	return j.act(ctx)
}

// ask has OpenBao let this host in, however long that takes, and changes nothing. Where
// all is there already it says how that is.
func (j *Join) ask(ctx context.Context) (*Joined, error) {
	h, err := j.find(ctx, false)
	if err != nil {
		return nil, err
	}
	defer h.close()
	switch {
	case h.stage == joined && j.isWhole(h):
		return j.already(h)
	case h.stage == joining: // killed, or at work: act will know
		return nil, nil //nolint:nilnil // it has not joined yet
	}
	if err := j.checkPrograms(ctx, h); err != nil {
		return nil, err
	}
	plan, err := j.plan(ctx, h)
	if err != nil {
		return nil, err
	}
	return nil, j.admitted(ctx, plan)
}

// act changes this host, which was let in. Two lines do so one after the other, and the
// second looks at what the first has left.
func (j *Join) act(ctx context.Context) (*Joined, error) {
	h, err := j.find(ctx, true)
	if err != nil {
		return nil, untouched(err)
	}
	defer h.close()
	switch whole := j.isWhole(h); {
	case h.stage == joined && whole:
		if done, err := j.already(h); done != nil || err != nil {
			return done, err
		}
		return j.complete(ctx, h, &plan{source: h.document, text: h.now.text})
	case h.stage == joining && whole:
		return j.settle(ctx, h)
	case h.stage == joining:
		if err := j.takeBack(ctx, h); err != nil {
			return nil, fmt.Errorf("could not undo an interrupted join: %w", h.place.withBackup(err))
		}
		return nil, errTakenBack
	}
	plan, err := j.plan(ctx, h)
	if err != nil {
		return nil, untouched(err)
	}
	if plan.changes {
		return j.complete(ctx, h, plan)
	}
	if err := h.lay(plan); err != nil {
		return nil, untouched(err)
	}
	return j.settle(ctx, h)
}

// isWhole reports that agent.toml has this host in the fleet with all words of the line.
func (j *Join) isWhole(h *found) bool {
	return j.isBy(h.document) && !j.lacksNamedRoot(h) && h.now.keeps(j.Line.Words...) && amend(h.now.text, extraTables(j.Line.Extras)...) == amend(h.now.text)
}

func (j *Join) isBy(document []byte) bool { return joindoc.Digest(document) == j.Line.Digest }

// untouched says what an error means for this host.
func untouched(err error) error { return fmt.Errorf("%w; nothing was changed on this host", err) }
