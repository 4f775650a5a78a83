// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/http/httptrace"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// cooldownTable has a rest for each Node that failed. All calls of a client share it.
type cooldownTable struct{ sync.Map }

// A cooldown says until when a node is not asked, and why.
type cooldown struct {
	until   time.Time
	failure *Error
}

func (t *cooldownTable) get(node Node) cooldown {
	stored, _ := t.Load(node)
	entry, _ := stored.(cooldown)
	return entry
}

// failover is one call on its way over the addresses: each is asked in turn, and
// again when it has rested, until one answers for good or time is up.
type failover struct {
	op         string
	sequential bool // no address is asked beside another, nor after one that has the request and is slow
	timing     timing
	cooldowns  *cooldownTable
	candidates []*candidate // in the order in which they are asked
	latest     *candidate   // that was asked last
	pending    int          // requests without an answer
	jitter     float64      // 0 to 1, so that hosts do not ask in step
	deadline   time.Time    // no request starts later
}

// A candidate is a node within one pass.
type candidate struct {
	node      Node
	started   time.Time   // of the last request
	connected atomic.Bool // that request has a connection
	skip      bool        // it has not answered yet, or is not our OpenBao
	lastErr   *Error      // the last one
}

// withTrace returns a context that notes when the node accepts the connection. A dead node never does.
// A busy one does, and may then need many seconds for TLS; asking elsewhere slows all hosts down.
func (c *candidate) withTrace(ctx context.Context) context.Context {
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		ConnectDone: func(_, _ string, err error) { c.connected.CompareAndSwap(false, err == nil) },
		GotConn:     func(httptrace.GotConnInfo) { c.connected.Store(true) },
	})
}

func (c *Client) newFailover(op string, nodes []Node) *failover {
	f := &failover{op: op, timing: c.timing, cooldowns: c.cooldowns, deadline: time.Now().Add(c.timing.retryWindow)}
	f.jitter = rand.Float64() //nolint:gosec // spreads requests, hides nothing
	for _, node := range nodes {
		f.candidates = append(f.candidates, &candidate{node: node})
	}
	return f
}

// attemptResult is what became of one request.
type attemptResult[T any] struct {
	candidate *candidate
	value     T
	err       *Error
}

// runFailover calls attempt with one node after the other and returns the first
// result. An error that no other node would answer differently ends it; a node
// that is not our OpenBao is not asked again. A node that is silent for longer than
// patience does not keep the others waiting: the next one is asked beside it. A
// request that began in time may end later than the budget.
func runFailover[T any](ctx context.Context, f *failover, attempt func(context.Context, Node) (T, *Error)) (zero T, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan attemptResult[T], len(f.candidates)) // a node has one request at a time
	send := func(c *candidate) {
		requestCtx, cancel := context.WithTimeout(ctx, f.timing.requestTimeout)
		defer cancel()
		result, err := attempt(c.withTrace(requestCtx), c.node)
		results <- attemptResult[T]{c, result, err}
	}
	for done := ctx.Done(); ; {
		wakeup := f.startNext(ctx, send)
		if wakeup == nil && f.pending == 0 {
			return zero, f.bestError(ctx)
		}
		select {
		case <-wakeup:
		case <-done:
			done = nil // pending requests reply at once
		case r := <-results:
			if r.err == nil {
				return r.value, nil
			}
			if f.recordFailure(ctx, r.candidate, r.err) {
				return zero, r.err
			}
		}
	}
}

// startNext asks the next node if its time has come. It returns when to call again, nil if only a reply
// can change anything.
func (f *failover) startNext(ctx context.Context, send func(*candidate)) <-chan time.Time {
	now := time.Now()
	next, wait := f.nextCandidate(now)
	if f.pending > 0 {
		wait = max(wait, f.nextHedgeTime().Sub(now))
	}
	switch {
	case ctx.Err() != nil || next == nil || now.Add(wait).After(f.deadline) || f.sequential && f.pending > 0:
		return nil
	case wait > 0:
		return time.After(wait)
	}
	next.skip, next.started, f.latest = true, now, next
	next.connected.Store(false)
	f.pending++
	go send(next)
	return time.After(f.timing.hedgeDelay)
}

// nextHedgeTime is when a node may be asked although another has not answered. Hosts
// whose server is slow do not all lose patience in the same moment.
func (f *failover) nextHedgeTime() time.Time {
	if !f.latest.connected.Load() {
		return f.latest.started.Add(f.timing.hedgeDelay)
	}
	return f.latest.started.Add(time.Duration(float64(f.timing.connectedHedgeDelay) * (1 + f.jitter/2)))
}

// nextCandidate returns the node to ask next, if any, and how long it still rests. Among equals it takes the
// one that was asked longest ago, so that a slow node cannot starve the others.
func (f *failover) nextCandidate(now time.Time) (next *candidate, wait time.Duration) {
	for _, c := range f.candidates {
		remaining := max(f.cooldowns.get(c.node).until.Sub(now), 0)
		if !c.skip && (next == nil || remaining < wait || remaining == wait && c.started.Before(next.started)) {
			next, wait = c, remaining
		}
	}
	return next, wait
}

// recordFailure records err and reports whether asking on is useless. Being cut short
// by the caller says less than what the node answered before.
func (f *failover) recordFailure(ctx context.Context, c *candidate, err *Error) (final bool) {
	final = !err.Retryable() && !err.isWrongServer() || f.sequential && err.Kind == KindOverloaded
	if c.skip = err.isWrongServer(); !c.skip && !final {
		f.cooldowns.Store(c.node, cooldown{f.retryTime(c, err.RetryAfter), err})
	}
	if c.lastErr == nil || ctx.Err() == nil {
		c.lastErr = err
	}
	f.pending--
	return final
}

// retryTime is when a node that failed may be asked again: when the server said, and
// not before spacing. After the first failure the addresses are spread evenly
// over one spacing and stay so. Then a cluster that has a leader again is noticed
// at one of n addresses after spacing/n.
func (f *failover) retryTime(c *candidate, retryAfter time.Duration) time.Time {
	at := c.started.Add(f.timing.retryInterval)
	if c.lastErr == nil {
		share := (float64(slices.Index(f.candidates, c)) + f.jitter) / float64(len(f.candidates))
		at = at.Add(time.Duration(share * float64(f.timing.retryInterval)))
	}
	if requested := time.Now().Add(retryAfter); retryAfter > 0 && requested.After(at) {
		return requested
	}
	return at
}

// kindsByPriority orders kinds by how much they tell a person about what to change.
var kindsByPriority = []Kind{KindUnknownCA, KindCertificate, KindTLS, KindSealed, KindGarbage, KindRedirect, KindFailing, KindBusy, KindOverloaded, KindUnreachable}

// bestError picks the error to return: of the last failure of each node the one
// that tells most, with the others beside it.
func (f *failover) bestError(ctx context.Context) error {
	var best *Error
	for _, kind := range kindsByPriority {
		for _, c := range f.candidates {
			failure := c.lastErr
			if failure == nil { // a resting node was not asked
				failure = f.cooldowns.get(c.node).failure
			}
			if failure == nil || failure.Kind != kind {
				continue
			}
			if best == nil {
				copied := *failure // a call that was before ours may hold it too
				copied.Op, best = f.op, &copied
				continue
			}
			best.Others = append(best.Others, c.node.Address+": "+string(kind))
		}
	}
	if best == nil { // time was up before the first request
		best = &Error{Op: f.op, Address: f.candidates[0].node.Address, Kind: KindUnreachable, Err: context.DeadlineExceeded, Message: "no time left for another attempt"}
	}
	if errors.Is(ctx.Err(), context.Canceled) {
		return &Error{Op: best.Op, Address: best.Address, Kind: KindCancelled, Err: context.Canceled,
			Message: "while it was " + string(best.Kind)}
	}
	return best
}
