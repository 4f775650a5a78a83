// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"context"
	"crypto/x509"
	"errors"
	"net/http"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

func denying(w http.ResponseWriter, _ *http.Request) {
	http.Error(w, `{"errors":["permission denied"]}`, http.StatusForbidden)
}

// asking is a quota that is spent for the next quarter of an hour.
func asking(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Retry-After", "900")
	http.Error(w, `{"errors":["request path quota exceeded"]}`, http.StatusTooManyRequests)
}

// A storm is a daemon whose server always says the same.
type storm struct {
	*fake
	name   string
	host   *testnet.Host
	daemon *daemon
	began  time.Time
	most   func(time.Duration) int // requests in that time
}

// beginStorms starts omen-agent run on hosts of their own, each with a server that
// counts.
func (l *lab) beginStorms(ctx context.Context, t *testing.T) []*storm {
	t.Helper()
	once := func(time.Duration) int { return 1 }
	storms := []*storm{
		// An active node that has started without the plugin says this too.
		{name: "denied", fake: l.serve(ctx, t, denying), most: func(run time.Duration) int { return 1 + int(run/time.Minute) }},
		{name: "quota", fake: l.serve(ctx, t, asking), most: once},
		// For thirty seconds once a second; then not before the minute is over.
		{name: "down", fake: l.serve(ctx, t, failing), most: func(run time.Duration) int {
			return 31 + 31*int(run/time.Minute)
		}},
	}
	for _, s := range storms {
		m := l.add(ctx, t, s.name, testnet.Agent)
		m.changeConfig(t, testnet.BaoAddress, s.address)
		s.began, s.host, s.daemon = time.Now(), m.Host, startRun(ctx, t, m.Host)
	}
	return storms
}

// end counts what was asked since the beginning.
func (s *storm) end(ctx context.Context, t *testing.T) {
	t.Helper()
	asked, run := len(s.requests()), time.Since(s.began)
	if code := s.daemon.terminate(ctx, t); code != 0 {
		t.Errorf("%s: after TERM the exit code is %d", s.name, code)
	}
	if asked == 0 || asked > s.most(run) {
		said, err := s.host.ReadFile(runLog)
		t.Errorf("%s: %d requests in %s, at most %d are wanted: %v; %s %v", s.name, asked, run, s.most(run), s.requests(), said, err)
	}
}

func failing(w http.ResponseWriter, _ *http.Request) {
	http.Error(w, `{"errors":["internal error"]}`, http.StatusInternalServerError)
}

// toward points elsewhere, as a standby does.
func toward(f *fake) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, f.address+r.URL.Path, http.StatusTemporaryRedirect)
	}
}

// A slow row is a server that may come back: omen-agent asks it for 30 seconds.
type slow struct {
	badInput
	machine *machine
	files   listing
	leaf    *x509.Certificate
	result  testnet.Result
}

func (s *slow) begin(ctx context.Context, t *testing.T, group *errgroup.Group) {
	t.Helper()
	s.files, s.leaf = installed(t, s.machine.Host), s.machine.served(ctx, t)
	group.Go(func() (err error) {
		s.result, err = s.machine.RunAgent(ctx, "renew")
		return err
	})
}

func (s *slow) end(ctx context.Context, t *testing.T) {
	t.Run(s.name, func(t *testing.T) {
		s.judge(t, s.result)
		wantSame(t, s.files, installed(t, s.machine.Host))
		s.machine.wantLeaf(ctx, t, s.leaf)
	})
}

// TestServerAway: servers that do not do their work now. The rows wait for them
// at the same time, each on a host of its own; beside them daemons run that are told the
// same for ever.
func TestServerAway(t *testing.T) {
	ctx, l := shared(t)
	target := l.serve(ctx, t, failing)
	fails, redirects := l.serve(ctx, t, failing), l.serve(ctx, t, toward(target))
	late := l.serve(ctx, t, l.forward(t, toward(target)))
	l.audiences(ctx, t, testnet.BaoAudience, late.address+"||auth/tpm")

	row := func(host, address string, wanted badInput) *slow {
		m := l.add(ctx, t, host, testnet.Agent)
		renew(ctx, t, m.Host, 0)
		if address != testnet.BaoAddress {
			m.changeConfig(t, testnet.BaoAddress, address)
		}
		return &slow{badInput: wanted, machine: m}
	}
	storms := l.beginStorms(ctx, t)
	const list = "redirects are not followed"
	running := []*slow{
		row("fails", fails.address, badInput{name: "5xx", code: 4, step: "challenge", says: "failing (HTTP 500)", hint: "its log has the reason"}),
		row("redirects", redirects.address, badInput{name: "redirect", code: 4, step: "challenge", says: "redirect (HTTP 307)", hint: list}),
		row("late", late.address, badInput{name: "redirect of the request for a certificate", code: 6, step: "sign agent", says: "redirect (HTTP 307)", hint: list}),
		row("refuses", "https://spire.funlab.casa:1", badInput{
			name: "nobody listens", code: 4, step: "challenge", says: "unreachable: dial tcp 10.10.2.62:1: connect: connection refused", hint: "check the address",
		}),
	}
	sealed := row("sealed", testnet.BaoAddress, badInput{name: "sealed", code: 4, step: "challenge", says: "sealed (HTTP 503)", hint: "unseal that OpenBao node"})

	var group errgroup.Group
	for _, r := range running {
		r.begin(ctx, t, &group)
	}
	must.OK(t, wait.Poll(ctx, func(context.Context) error { return late.wasAsked(isSign) }))
	admin := must.Get(l.World.Bao.Admin(ctx))(t)
	must.OK(t, admin.Sys().SealWithContext(ctx))
	t.Cleanup(func() {
		must.OK(t, l.World.Bao.Stop())
		must.OK(t, l.World.Bao.Start(context.WithoutCancel(ctx)))
	})
	sealed.begin(ctx, t, &group)
	must.OK(t, group.Wait())
	for _, r := range append(running, sealed) {
		r.end(ctx, t)
	}
	if asked := target.requests(); len(asked) > 0 {
		t.Errorf("a redirect was followed: %v", asked)
	}
	for _, s := range storms {
		s.end(ctx, t)
	}
}

// wasAsked is nil once a path of that kind was asked for.
func (f *fake) wasAsked(kind func(path string) bool) error {
	for _, path := range f.requests() {
		if kind(path) {
			return nil
		}
	}
	return errors.New("not asked yet")
}
