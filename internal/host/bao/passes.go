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

// rests has a rest for each Node that failed. All calls of a client share it.
type rests struct{ sync.Map }

// A rest says until when a node is not asked, and why.
type rest struct {
	until   time.Time
	failure *Error
}

func (r *rests) of(node Node) rest {
	stored, _ := r.Load(node)
	found, _ := stored.(rest)
	return found
}

// pass is one call on its way over the addresses: each is asked in turn, and
// again when it has rested, until one answers for good or time is up.
type pass struct {
	op       string
	alone    bool // no address is asked beside another, nor after one that has the request and is slow
	timing   timing
	rests    *rests
	all      []*candidate // in the order in which they are asked
	latest   *candidate   // that was asked last
	pending  int          // requests without an answer
	phase    float64      // 0 to 1, so that hosts do not ask in step
	deadline time.Time    // no request starts later
}

// A candidate is a node within one pass.
type candidate struct {
	node    Node
	started time.Time   // of the last request
	seen    atomic.Bool // that request has a connection
	skip    bool        // it has not answered yet, or is not our OpenBao
	failure *Error      // the last one
}

// watch returns a context that notes when the node accepts the connection. A dead node never does.
// A busy one does, and may then need many seconds for TLS; asking elsewhere slows all hosts down.
func (c *candidate) watch(ctx context.Context) context.Context {
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		ConnectDone: func(_, _ string, err error) { c.seen.CompareAndSwap(false, err == nil) },
		GotConn:     func(httptrace.GotConnInfo) { c.seen.Store(true) },
	})
}

func (c *Client) newPass(op string, nodes []Node) *pass {
	p := &pass{op: op, timing: c.timing, rests: c.rests, deadline: time.Now().Add(c.timing.budget)}
	p.phase = rand.Float64() //nolint:gosec // spreads requests, hides nothing
	for _, node := range nodes {
		p.all = append(p.all, &candidate{node: node})
	}
	return p
}

// reply is what became of one request.
type reply[T any] struct {
	from   *candidate
	result T
	err    *Error
}

// overNodes calls attempt with one node after the other and returns the first
// result. An error that no other node would answer differently ends it; a node
// that is not our OpenBao is not asked again. A node that is silent for longer than
// patience does not keep the others waiting: the next one is asked beside it. A
// request that began in time may end later than the budget.
func overNodes[T any](ctx context.Context, p *pass, attempt func(context.Context, Node) (T, *Error)) (none T, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	replies := make(chan reply[T], len(p.all)) // a node has one request at a time
	ask := func(c *candidate) {
		bounded, cancel := context.WithTimeout(ctx, p.timing.attempt)
		defer cancel()
		result, err := attempt(c.watch(bounded), c.node)
		replies <- reply[T]{c, result, err}
	}
	for ended := ctx.Done(); ; {
		again := p.start(ctx, ask)
		if again == nil && p.pending == 0 {
			return none, p.verdict(ctx)
		}
		select {
		case <-again:
		case <-ended:
			ended = nil // pending requests reply at once
		case r := <-replies:
			if r.err == nil {
				return r.result, nil
			}
			if p.failed(ctx, r.from, r.err) {
				return none, r.err
			}
		}
	}
}

// start asks the next node if its time has come. It returns when to call again, nil if only a reply
// can change anything.
func (p *pass) start(ctx context.Context, ask func(*candidate)) <-chan time.Time {
	now := time.Now()
	next, wait := p.next(now)
	if p.pending > 0 {
		wait = max(wait, p.nextBeside().Sub(now))
	}
	switch {
	case ctx.Err() != nil || next == nil || now.Add(wait).After(p.deadline) || p.alone && p.pending > 0:
		return nil
	case wait > 0:
		return time.After(wait)
	}
	next.skip, next.started, p.latest = true, now, next
	next.seen.Store(false)
	p.pending++
	go ask(next)
	return time.After(p.timing.patience)
}

// nextBeside is when a node may be asked although another has not answered. Hosts
// whose server is slow do not all lose patience in the same moment.
func (p *pass) nextBeside() time.Time {
	if !p.latest.seen.Load() {
		return p.latest.started.Add(p.timing.patience)
	}
	return p.latest.started.Add(time.Duration(float64(p.timing.slowness) * (1 + p.phase/2)))
}

// next returns the node to ask next, if any, and how long it still rests. Among equals it takes the
// one that was asked longest ago, so that a slow node cannot starve the others.
func (p *pass) next(now time.Time) (next *candidate, wait time.Duration) {
	for _, c := range p.all {
		left := max(p.rests.of(c.node).until.Sub(now), 0)
		if !c.skip && (next == nil || left < wait || left == wait && c.started.Before(next.started)) {
			next, wait = c, left
		}
	}
	return next, wait
}

// failed records err and reports whether asking on is useless. Being cut short
// by the caller says less than what the node answered before.
func (p *pass) failed(ctx context.Context, c *candidate, err *Error) (final bool) {
	final = !err.Retryable() && !err.elsewhere() || p.alone && err.Kind == KindOverloaded
	if c.skip = err.elsewhere(); !c.skip && !final {
		p.rests.Store(c.node, rest{p.again(c, err.RetryAfter), err})
	}
	if c.failure == nil || ctx.Err() == nil {
		c.failure = err
	}
	p.pending--
	return final
}

// again is when a node that failed may be asked again: when the server said, and
// not before spacing. After the first failure the addresses are spread evenly
// over one spacing and stay so. Then a cluster that has a leader again is noticed
// at one of n addresses after spacing/n.
func (p *pass) again(c *candidate, retryAfter time.Duration) time.Time {
	at := c.started.Add(p.timing.spacing)
	if c.failure == nil {
		share := (float64(slices.Index(p.all, c)) + p.phase) / float64(len(p.all))
		at = at.Add(time.Duration(share * float64(p.timing.spacing)))
	}
	if asked := time.Now().Add(retryAfter); retryAfter > 0 && asked.After(at) {
		return asked
	}
	return at
}

// telling orders kinds by how much they tell a person about what to change.
var telling = []Kind{KindUnknownCA, KindCertificate, KindTLS, KindSealed, KindGarbage, KindRedirect, KindFailing, KindBusy, KindOverloaded, KindUnreachable}

// verdict picks the error to return: of the last failure of each node the one
// that tells most, with the others beside it.
func (p *pass) verdict(ctx context.Context) error {
	var best *Error
	for _, kind := range telling {
		for _, c := range p.all {
			failure := c.failure
			if failure == nil { // a resting node was not asked
				failure = p.rests.of(c.node).failure
			}
			if failure == nil || failure.Kind != kind {
				continue
			}
			if best == nil {
				copied := *failure // a call that was before ours may hold it too
				copied.Op, best = p.op, &copied
				continue
			}
			best.Others = append(best.Others, c.node.Address+": "+string(kind))
		}
	}
	if best == nil { // time was up before the first request
		best = &Error{Op: p.op, Address: p.all[0].node.Address, Kind: KindUnreachable, Err: context.DeadlineExceeded, Message: "no time left for another attempt"}
	}
	if errors.Is(ctx.Err(), context.Canceled) {
		return &Error{Op: best.Op, Address: best.Address, Kind: KindCancelled, Err: context.Canceled,
			Message: "while it was " + string(best.Kind)}
	}
	return best
}
