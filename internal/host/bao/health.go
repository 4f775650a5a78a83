// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"context"
	"sync"
	"time"
)

// Health is how one node says it is; for hints, never for decisions.
type Health struct {
	Node        Node
	Initialized bool
	Sealed      bool
	Standby     bool
	Version     string
	ClockOffset time.Duration // server's clock minus this host's, to about a second
	Err         *Error        // the node could not be asked: the rest is zero
}

// Health asks every node once, all at the same time, and waits as long as a renewal.
// The answers are in the order of Nodes.
func (c *Client) Health(ctx context.Context) []Health {
	ctx, cancel := context.WithTimeout(ctx, c.timing.requestTimeout)
	defer cancel()
	results := make([]Health, len(c.nodes))
	var wg sync.WaitGroup
	for i, node := range c.nodes {
		wg.Go(func() { results[i] = c.nodeHealth(ctx, node) })
	}
	wg.Wait()
	return results
}

func (c *Client) nodeHealth(ctx context.Context, node Node) Health {
	call := c.newCall(opHealth, node)
	response, err := call.apiClient(Token{}).Sys().HealthWithContext(call.withTrace(ctx))
	if err != nil {
		return Health{Node: node, Err: call.classify(err)}
	}
	return Health{
		Node:        node,
		Initialized: response.Initialized,
		Sealed:      response.Sealed,
		Standby:     response.Standby,
		Version:     sanitize(response.Version),
		ClockOffset: time.Unix(response.ServerTimeUTC, 0).Sub(time.Now().Truncate(time.Second)),
	}
}
