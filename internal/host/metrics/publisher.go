// SPDX-License-Identifier: Apache-2.0

package metrics

import (
	"context"
	"log/slog"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/config"
)

// Publisher is an [agent.Observer] that publishes metrics as configured, and reports whether that works.
type Publisher struct {
	*Metrics
	listen   func() error
	listener agent.Output
	record   func(listener, textfile agent.Output)
}

// NewPublisher starts the listener of c, if any, which stops when ctx is done. The publisher calls
// record after each reconcile pass, even if c is empty.
func NewPublisher(ctx context.Context, version string, c config.Metrics, log *slog.Logger, record func(listener, textfile agent.Output)) *Publisher {
	p := &Publisher{Metrics: New(version, c.Textfile, log), record: record}
	p.listen = func() error { return p.Listen(ctx, c.Listen) }
	if c.Listen != "" {
		p.listener = outputOf(c.Listen, p.listen())
	}
	if p.listener.Failure != "" {
		log.Error("cannot serve metrics", "error", p.listener.Failure)
	}
	return p
}

// ObserveState implements [agent.Observer]. It also retries a listener that could not start.
func (p *Publisher) ObserveState(s agent.State) {
	if p.textfile != "" || p.listener.Target != "" { // otherwise, keeping the state would waste memory
		p.Metrics.ObserveState(s)
	}
	if p.listener.Failure != "" {
		p.listener = outputOf(p.listener.Target, p.listen())
	}
	p.record(p.listener, outputOf(p.textfile, p.writeErr))
}

func outputOf(target string, err error) agent.Output {
	if err != nil {
		return agent.Output{Target: target, Failure: err.Error()}
	}
	return agent.Output{Target: target}
}
