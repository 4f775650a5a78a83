// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/install/account"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/rundir"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// Filled is a token that was written for another program.
type Filled struct {
	Host  string    `json:"host"` // the server's name for this host
	Role  string    `json:"role"`
	File  string    `json:"file"`
	Until time.Time `json:"until"`

	TTL time.Duration `json:"-"` // of the token, from the login on
}

// SinkStatus is a configured sink as it stands.
type SinkStatus struct {
	Role    string    `json:"role"`
	File    string    `json:"file"`
	Until   time.Time `json:"until,omitzero"`    // zero: none was written yet
	Gone    bool      `json:"gone,omitempty"`    // the file is not there
	Failure *Failure  `json:"failure,omitempty"` // of the last attempt
}

// Sinks returns the configured sinks.
func (a *Agent) Sinks() []config.Sink { return a.config.Sinks }

// Origin identifies where tokens come from: another server or mount gives other tokens.
func (a *Agent) Origin() string {
	c := a.config.OpenBao
	return fmt.Sprintf("%q", append(slices.Clone(c.Addresses), c.CAFile, c.TLSServerName, c.Namespace, c.AuthPath))
}

// Fill logs in, and writes the token to the sink's file. The previous token expires by itself: a
// batch token cannot be revoked. After an error, which is a [*StepError], the file is unchanged.
func (a *Agent) Fill(ctx context.Context, sink config.Sink) (token *Filled, err error) {
	startedAt := a.now()
	session, err := a.Login(ctx, sink.Role)
	if err == nil {
		err = step.Wrap(StepInstall, "", a.writeToken(session, sink))
	}
	if err == nil {
		token = &Filled{Host: session.Host, Role: sink.Role, File: sink.File, TTL: session.TTL, Until: startedAt.Add(session.TTL).UTC()}
	}
	if slices.Contains(a.config.Sinks, sink) {
		a.updateStateOrWarn(func(saved *stateFile) {
			until := saved.Sinks[sink.File].Until
			if err == nil {
				until = token.Until
			}
			setKey(&saved.Sinks, sink.File, SinkStatus{Role: sink.Role, File: sink.File, Until: until, Failure: a.describeFailure(err)})
		})
	}
	return token, err
}

// writeToken refuses a token that could sign this host's certificates: no other program gets one.
func (a *Agent) writeToken(session *bao.Session, sink config.Sink) error {
	if slices.Contains(session.Policies, attest.HostPolicy(session.Host)) {
		return errhint.Errorf(termsafe.Command("bao", "write", "auth/tpm/role/"+sink.Role, "host_policy=false")+": a token for other programs must not sign this host's certificates",
			"tokens of role %s have the policy %s", sink.Role, attest.HostPolicy(session.Host))
	}
	owner := account.Account{UID: os.Geteuid(), GID: os.Getegid()}
	if sink.Owner != "" {
		var err error
		if owner, err = account.Of(a.root()).Find(sink.Owner); err != nil {
			return errhint.Errorf("create the user, or correct owner in [[sink]]", "owner of %s: %w", sink.File, err)
		}
	}
	token := append(session.Token.Reveal(), '\n')
	defer clear(token)
	return rundir.WriteSecret(a.root(), sink.File, owner.UID, owner.GID, token)
}

// DropOldTokens removes the tokens of sinks that are not configured any more. After an error the
// next call tries again.
func (a *Agent) DropOldTokens() {
	for file, s := range a.loadState().Sinks {
		if slices.ContainsFunc(a.config.Sinks, func(s config.Sink) bool { return s.File == file }) {
			continue
		}
		if !s.Until.IsZero() { // else we never wrote to it: the file is another program's
			if err := rundir.RemoveSecret(a.root(), file); err != nil {
				a.log.Warn("cannot remove the token of a sink that is not configured any more", "file", file, "error", err)
				continue
			}
			a.log.Info("sink is not configured any more; token removed", "file", file)
		}
		a.updateStateOrWarn(func(saved *stateFile) { delete(saved.Sinks, file) })
	}
}

// sinkStatus returns the status of each configured sink, in their order.
func (a *Agent) sinkStatus(saved *stateFile) (list []SinkStatus) {
	for _, sink := range a.config.Sinks {
		s := saved.Sinks[sink.File]
		if s.Role != sink.Role {
			s = SinkStatus{Role: sink.Role, File: sink.File}
		}
		_, err := os.Lstat(filepath.Join(a.root(), sink.File))
		s.Gone = errors.Is(err, fs.ErrNotExist)
		list = append(list, s)
	}
	return list
}
