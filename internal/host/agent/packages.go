// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/aptgate"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/dpkg"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/keylimestate"
)

// PackageGate returns a gate that logs in as this host. Only one goroutine may use it.
func (a *Agent) PackageGate() *aptgate.Gate {
	return &aptgate.Gate{System: dpkg.System{Root: a.root()}, Server: &packageServer{agent: a}, Log: a.log}
}

// PackageNews returns what the daemon's [aptgate.Loop] needs from a reconcile pass.
func (a *Agent) PackageNews(s *State) aptgate.News {
	if !s.saved.AttestsPrograms {
		return aptgate.News{}
	}
	return aptgate.News{Gate: a.PackageGate(), Digest: s.saved.PackageList}
}

// notePackageList saves what a login with the host's own role has shown about the stored list of packages.
// The end of a quarantine deletes that list, so a quarantine counts as its loss.
func (a *Agent) notePackageList(session *bao.Session, loginErr error) {
	if a.tpm.LookOnly {
		return
	}
	switch {
	case loginErr == nil:
		a.savePackageList(session.Metadata[keylimestate.ProgramsMetadata])
	case step.RuleOf(loginErr) == attest.RuleHostDisabled:
		a.savePackageList("")
	}
}

func (a *Agent) savePackageList(digest string) {
	if digest != a.loadState().PackageList {
		a.saveCheckInNews(func(saved *stateFile) { saved.PackageList = digest })
	}
}

func (a *Agent) raisePackagesAlarm(s *State) {
	if !s.saved.AttestsPrograms {
		return
	}
	if reason := aptgate.LastRefusal(a.root(), s.Time); reason != "" {
		s.raise(AlarmPackages, alarm.Warning, "", "the last installation of packages was refused: "+reason+"; "+aptgate.Hint)
	} else if reason := aptgate.SendFailure(a.root()); reason != "" {
		s.raise(AlarmPackages, alarm.Warning, "", "the host's runtime policy cannot follow its packages, because omen-agent cannot send their list: "+reason)
	}
}

// packageServer implements [aptgate.Server]. A wait can outlast a token, so it logs in whenever it must.
type packageServer struct {
	agent   *Agent
	session *bao.Session
}

func (p *packageServer) Read(ctx context.Context, scope bao.PackageScope) (*keylimestate.PackageStatus, error) {
	return p.call(ctx, func() (*keylimestate.PackageStatus, error) {
		return p.agent.bao.ReadOwnPackages(ctx, p.session, scope)
	})
}

func (p *packageServer) Write(ctx context.Context, text string) (*keylimestate.PackageStatus, error) {
	return p.call(ctx, func() (*keylimestate.PackageStatus, error) {
		return p.agent.bao.WriteOwnPackages(ctx, p.session, text)
	})
}

func (p *packageServer) Forget() { p.session = nil }

// call repeats a failed request after a new login, which finds another node or shows what has become of
// the host.
func (p *packageServer) call(ctx context.Context, request func() (*keylimestate.PackageStatus, error)) (*keylimestate.PackageStatus, error) {
	if p.session != nil && time.Now().Before(p.session.Expiry) {
		if status, err := request(); err == nil {
			return p.accept(status)
		}
	}
	if err := p.logIn(ctx); err != nil {
		return nil, err
	}
	status, err := request()
	if err != nil {
		return nil, err
	}
	return p.accept(status)
}

func (p *packageServer) logIn(ctx context.Context) error {
	p.session = nil
	session, _, err := p.agent.TryLogin(ctx)
	if IsRemoved(err) || step.RuleOf(err) == attest.RuleHostDisabled {
		return aptgate.ErrExempt
	}
	if err != nil {
		return err
	}
	if session.Metadata[keylimestate.ProgramsMetadata] == "" {
		return aptgate.ErrExempt
	}
	p.session = session
	return nil
}

func (p *packageServer) accept(status *keylimestate.PackageStatus) (*keylimestate.PackageStatus, error) {
	if !status.Enabled || status.Quarantined {
		p.session = nil
		return nil, aptgate.ErrExempt
	}
	p.agent.savePackageList(cmp.Or(status.Digest, keylimestate.NoList))
	return status, nil
}
