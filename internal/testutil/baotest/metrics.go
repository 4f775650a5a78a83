// SPDX-License-Identifier: Apache-2.0

package baotest

import (
	"context"
	"fmt"
	"strconv"
	"strings"
)

// Metrics holds the samples from sys/metrics. Each key is a metric name with its labels as OpenBao
// prints them, such as vault_raft_apply or a_b{c="d"}.
type Metrics map[string]float64

// Metrics returns the node's metrics. Counters are current, but gauges can be up to 10 seconds old.
func (n *Node) Metrics(ctx context.Context) (Metrics, error) {
	body, err := n.Get(ctx, "/v1/sys/metrics?format=prometheus")
	if err != nil {
		return nil, err
	}
	metrics := Metrics{}
	for line := range strings.Lines(string(body)) {
		line = strings.TrimSpace(line)
		space := strings.LastIndexByte(line, ' ')
		if space < 0 || strings.HasPrefix(line, "#") {
			continue
		}
		value, err := strconv.ParseFloat(line[space+1:], 64)
		if err != nil {
			return nil, fmt.Errorf("%s: metric %q: %w", n.Name, line, err)
		}
		metrics[line[:space]] = value
	}
	return metrics, nil
}

// Sum returns the sum of the named metric over all label values.
func (m Metrics) Sum(name string) float64 {
	var sum float64
	for key, value := range m {
		if base, _, _ := strings.Cut(key, "{"); base == name {
			sum += value
		}
	}
	return sum
}

// RaftApplies returns the number of Raft writes that the node has applied as the leader since it
// started.
func (n *Node) RaftApplies(ctx context.Context) (uint64, error) {
	m, err := n.Metrics(ctx)
	return uint64(m.Sum("vault_raft_apply")), err
}

// RaftIndex returns the indexes of the last Raft log entries that the node has committed and
// applied. They grow with each write, and also slightly with each election.
func (n *Node) RaftIndex(ctx context.Context) (committed, applied uint64, err error) {
	status, err := n.leaderStatus(ctx)
	return status.Committed, status.Applied, err
}
