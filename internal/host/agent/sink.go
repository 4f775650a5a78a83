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
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/rundir"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/system/account"
	"funlab.casa/omen/internal/util/errhint"
)

// SinkToken describes a token that the agent has written for another program.
type SinkToken struct {
	Host  string    `json:"host"` // name of this host in OpenBao
	Role  string    `json:"role"`
	File  string    `json:"file"`
	Until time.Time `json:"until"`

	TTL time.Duration `json:"-"` // lifetime of the token, counted from the login
}

// SinkStatus is the current status of a configured sink.
type SinkStatus struct {
	Role    string    `json:"role"`
	File    string    `json:"file"`
	Until   time.Time `json:"until,omitzero"`    // expiry of the token; zero if no token has been written
	Missing bool      `json:"gone,omitempty"`    // whether the token file is missing
	Failure *Failure  `json:"failure,omitempty"` // failure of the last attempt
}

// Sinks returns the [[sink]] tables of the configuration.
func (a *Agent) Sinks() []config.Sink { return a.config.Sinks }

// TokenOrigin returns a string that identifies the servers and the auth mount that issue this
// agent's tokens. A token must be replaced when its origin changes.
func (a *Agent) TokenOrigin() string {
	c := a.config.OpenBao
	return fmt.Sprintf("%q", append(slices.Clone(c.Addresses), c.CAFile, c.TLSServerName, c.Namespace, c.AuthPath))
}

// FillSink logs in, and writes the token to the sink's file. The previous token stays valid until
// it expires, because batch tokens cannot be revoked. On failure, FillSink returns a [*StepError]
// and leaves the file unchanged.
func (a *Agent) FillSink(ctx context.Context, sink config.Sink) (token *SinkToken, err error) {
	startedAt := a.now()
	session, err := a.Login(ctx, sink.Role)
	if err == nil {
		err = step.Wrap(StepInstall, "", a.writeToken(session, sink))
	}
	if err == nil {
		token = &SinkToken{Host: session.Host, Role: sink.Role, File: sink.File, TTL: session.TTL, Until: startedAt.Add(session.TTL).UTC()}
	}
	if slices.Contains(a.config.Sinks, sink) {
		a.updateStateOrWarn(func(saved *stateFile) {
			until := saved.Sinks[sink.File].Until
			if err == nil {
				until = token.Until
			}
			setMapEntry(&saved.Sinks, sink.File, SinkStatus{Role: sink.Role, File: sink.File, Until: until, Failure: a.describeFailure(err)})
		})
	}
	return token, err
}

// writeToken writes a session's token to the sink's file. It rejects a token that could sign this
// host's certificates, because no other program may have such a token.
func (a *Agent) writeToken(session *bao.Session, sink config.Sink) error {
	if slices.Contains(session.Policies, attest.HostPolicy(session.Host)) {
		return errhint.Errorf("a token for other programs must not be able to request this host's certificates. "+
			`The sink needs a role of its own: see "Roles for token sinks" in the manual (plugin/auth-method.md)`,
			"tokens of role %s have the policy %s", sink.Role, attest.HostPolicy(session.Host))
	}
	owner := account.Account{UID: os.Geteuid(), GID: os.Getegid()}
	if sink.Owner != "" {
		var err error
		if owner, err = account.ForRoot(a.root()).Find(sink.Owner); err != nil {
			return errhint.Errorf("create the user, or correct owner in [[sink]]", "owner of %s: %w", sink.File, err)
		}
	}
	token := append(session.Token.Reveal(), '\n')
	defer clear(token)
	return rundir.WriteSecret(a.root(), sink.File, owner.UID, owner.GID, token)
}

// RemoveStaleTokens removes the token files of sinks that are no longer configured. If a removal
// fails, the next call retries it.
func (a *Agent) RemoveStaleTokens() {
	for file, s := range a.loadState().Sinks {
		if slices.ContainsFunc(a.config.Sinks, func(s config.Sink) bool { return s.File == file }) {
			continue
		}
		if !s.Until.IsZero() { // remove only a file that the agent has written; any other belongs to another program
			if err := rundir.RemoveSecret(a.root(), file); err != nil {
				a.log.Warn("cannot remove the token of a sink that is no longer configured", "file", file, "error", err)
				continue
			}
			a.log.Info("removed the token of a sink that is no longer configured", "file", file)
		}
		a.updateStateOrWarn(func(saved *stateFile) { delete(saved.Sinks, file) })
	}
}

// sinkStatuses returns the status of each configured sink, in the order of agent.toml.
func (a *Agent) sinkStatuses(saved *stateFile) (list []SinkStatus) {
	for _, sink := range a.config.Sinks {
		s := saved.Sinks[sink.File]
		if s.Role != sink.Role {
			s = SinkStatus{Role: sink.Role, File: sink.File}
		}
		_, err := os.Lstat(filepath.Join(a.root(), sink.File))
		s.Missing = errors.Is(err, fs.ErrNotExist)
		list = append(list, s)
	}
	return list
}
