// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/loginkeyfile"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/util/errhint"
)

// loginKeyEnded means that OpenBao has stopped requiring the login key, although no operator has turned it off.
const loginKeyEnded = "ended"

func (a *Agent) loginKeyFile() string { return filepath.Join(a.root(), loginkeyfile.Path) }

// sendLogin signs a login if the host has a login key, and sends it. An unusable key is an error only if
// OpenBao requires the key, so that an operator can always turn it off without reaching the host.
func (a *Agent) sendLogin(ctx context.Context, node bao.Node, login attest.LoginRequest) (*bao.Session, error) {
	key, keyErr := loginkeyfile.Load(a.loginKeyFile())
	if keyErr == nil {
		signed := login
		signed.LoginKeySignature = loginkey.Sign(key, login.Quote)
		clear(key)
		// An older plugin rejects the unknown field, but does not consume the challenge.
		if session, err := a.bao.Login(ctx, node, signed); step.RuleOf(err) != attest.RuleSyntax {
			return session, err
		}
	}
	session, err := a.bao.Login(ctx, node, login)
	if keyErr != nil && step.RuleOf(err) == attest.RuleLoginKey {
		return nil, fmt.Errorf("%w: %s", err, keyErr.Error())
	}
	return session, err
}

// recordLoginKeyState saves whether OpenBao has required the login key for a session, and updates the pins.
func (a *Agent) recordLoginKeyState(ctx context.Context, session *bao.Session) {
	if a.tpm.LookOnly {
		return
	}
	a.updatePins(ctx, session.Metadata[loginkey.Metadata])
	previous := a.loadState().LoginKey
	state := ""
	switch reported := session.Metadata[loginkey.Metadata]; {
	case reported == loginkey.Required:
		state = loginkey.Required
	case reported == "" && previous != "":
		state = loginKeyEnded
	}
	if state != previous {
		a.saveCheckInNews(func(saved *stateFile) { saved.LoginKey = state })
	}
}

// raiseLoginKeyAlarms reports a login key that is lost, or that no longer keeps other users from logging in.
func (a *Agent) raiseLoginKeyAlarms(s *State) {
	switch s.saved.LoginKey {
	case loginkey.Required:
		if err := loginkeyfile.Check(a.loginKeyFile()); err != nil {
			s.raise(AlarmSetup, alarm.Warning, "", err.Error()+"; "+errhint.Of(err))
		}
	case loginKeyEnded:
		if _, err := os.Stat(a.loginKeyFile()); !errors.Is(err, fs.ErrNotExist) {
			s.raise(AlarmLoginKey, alarm.Warning, "", `OpenBao no longer requires this host's login key; ask an operator to run "omen status"`)
		}
	}
}
