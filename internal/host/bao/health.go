// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"context"
	"sync"
	"time"
)

// Health is the status that one node reports about itself. Use it only for hints, never for
// decisions.
type Health struct {
	Node        Node
	Initialized bool
	Sealed      bool
	Standby     bool
	Version     string
	ClockOffset time.Duration // server time minus local time, accurate to about a second
	Err         *Error        // if set, all other fields except Node are zero
}

// Health queries all nodes concurrently, once each, with the same request timeout as a renewal. The
// results are in the order of [Client.Nodes].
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
	// The library takes HTTP 429 for a standby node's response, although it has asked standby nodes for 299.
	if err != nil || call.status >= 400 {
		return Health{Node: node, Err: call.classify(err)}
	}
	if !response.Initialized && response.ServerTimeUTC == 0 { // even a new OpenBao sends its time
		return Health{Node: node, Err: call.newError(KindBadResponse, "the response is not from OpenBao")}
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
