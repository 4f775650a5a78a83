// SPDX-License-Identifier: Apache-2.0

package herd

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http/httptrace"
	"strings"
	"sync"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/attacker"
	"funlab.casa/omen/internal/host/bao"
)

const (
	role     = "bench"
	authPath = "auth/tpm"
)

// A host is one machine: its TPM and its client of the cluster.
type host struct {
	name         string
	tpm          *attacker.TPM
	client       *bao.Client
	connectSlots chan struct{} // of all hosts together
}

// maxConnecting is how many hosts make their request and its connection at once.
// One process is not ten thousand computers: if it had as many TLS handshakes in
// work, each host would take its own slowness for the server's. What a host waits
// for here counts, and how many have asked and wait for an answer is not bounded.
const maxConnecting = 256

// simulatePowerCut is what a host goes through: its TPM counts one more reset, and its
// connections are gone.
func (h *host) simulatePowerCut() {
	h.tpm.Reset()
	h.client.Close()
}

// A loginHistory is how a host got in: how often it began, and what the server had
// against it.
type loginHistory struct {
	attempts        int      // of the agent: the first, and those after a pause
	restarts        int      // conversations that were begun again within an attempt
	httpErrors      []string // refusals and HTTP errors that a call ended with
	transportErrors []string // calls that ended without an answer
}

// loginWithRetry attempts until the host is in or ctx is over. The agent waits for a
// minute or more between attempts, which would be kinder.
func (h *host) loginWithRetry(ctx context.Context, history *loginHistory) error {
	for {
		history.attempts++
		err := h.attemptLogin(ctx, history)
		if err == nil || ctx.Err() != nil {
			return err
		}
		backoff := time.Duration((5 + 10*rand.Float64()) * float64(time.Second)) //nolint:gosec // spreads requests, hides nothing
		select {
		case <-time.After(backoff):
		case <-ctx.Done():
			return err
		}
	}
}

// restartWindow is the agent's: how long a login is begun again at a cluster whose
// nodes come and go.
const restartWindow = 30 * time.Second

// attemptLogin is one attempt as the agent makes it. It starts over for each rule that
// asks for it once, and for half a minute where a login got no answer.
func (h *host) attemptLogin(ctx context.Context, history *loginHistory) error {
	seenRules := map[attest.Rule]bool{}
	var deadline time.Time
	for {
		err := h.loginOnce(ctx)
		var e *bao.Error
		if !errors.As(err, &e) || ctx.Err() != nil {
			return err // in, or the measurement is over
		}
		history.recordError(e)
		switch {
		case !e.StartOver():
			return err
		case e.Kind == bao.KindRefused:
			if seenRules[e.Rule] {
				return err
			}
			seenRules[e.Rule] = true
		case deadline.IsZero():
			deadline = time.Now().Add(restartWindow)
		case time.Now().After(deadline):
			return err
		}
		history.restarts++
	}
}

// recordError keeps what a call ended with.
func (h *loginHistory) recordError(e *bao.Error) {
	if e.Status != 0 {
		h.httpErrors = append(h.httpErrors, fmt.Sprintf("%s: %s (HTTP %d) %s", e.Op, e.Kind, e.Status, e.Rule))
		return
	}
	cause := e.Message[strings.LastIndex(e.Message, ": ")+1:] // without the addresses
	h.transportErrors = append(h.transportErrors, e.Op+": "+strings.TrimSpace(cause))
}

func (h *host) loginOnce(ctx context.Context) error {
	challenge, node, err := h.requestChallenge(ctx)
	if err != nil {
		return err
	}
	login, err := h.tpm.Answer(challenge, attacker.Login{Role: role, Audience: node.Audience})
	if err != nil {
		return err
	}
	_, err = h.client.Login(ctx, node, *login)
	return err
}

// requestChallenge gives its place back as soon as the host is connected.
func (h *host) requestChallenge(ctx context.Context) (*attest.Challenge, bao.Node, error) {
	h.connectSlots <- struct{}{}
	release := sync.OnceFunc(func() { <-h.connectSlots })
	defer release()
	request, err := h.tpm.Request(role)
	if err != nil {
		return nil, bao.Node{}, err
	}
	return h.client.Challenge(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GotConn: func(httptrace.GotConnInfo) { release() },
	}), *request)
}
