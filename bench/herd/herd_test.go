// SPDX-License-Identifier: Apache-2.0

package herd

import (
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/bao"
)

// TestHerdResultCountsHostsAndErrors checks that the counters count hosts rather than requests, and
// that the summary names the error of each failed request.
func TestHerdResultCountsHostsAndErrors(t *testing.T) {
	result := &herdResult{errorCounts: map[string]int{}, elapsed: 2 * time.Second}
	for i := range 100 {
		result.latencies = append(result.latencies, time.Duration(i+1)*10*time.Millisecond)
	}
	firstTry, restarted, backedOff := &loginHistory{attempts: 1}, &loginHistory{attempts: 1, restarts: 1}, &loginHistory{attempts: 3, restarts: 1}
	restarted.recordError(&bao.Error{Op: "login", Kind: bao.KindUnreachable, Message: "write tcp 127.0.0.1:1->127.0.0.1:2: no answer in time"})
	backedOff.recordError(&bao.Error{Op: "challenge", Kind: bao.KindServerError, Status: 500})
	backedOff.recordError(&bao.Error{Op: "login", Kind: bao.KindRefused, Status: 403, Rule: attest.RuleFreshness})
	for _, history := range []*loginHistory{firstTry, restarted, backedOff} {
		result.add(history)
	}
	if result.rejectedHosts != 2 || result.retriedHosts != 2 || result.backedOffHosts != 1 || len(result.errorCounts) != 3 {
		t.Errorf("got %d refused, %d retried, %d backed off, errors %v", result.rejectedHosts, result.retriedHosts, result.backedOffHosts, result.errorCounts)
	}
	if result.percentile(50) != 510*time.Millisecond || result.percentile(99) != time.Second || result.percentile(100) != time.Second || result.secondsPerHost() != 0.02 {
		t.Errorf("got p50 %s, p99 %s, p100 %s, %f s per host", result.percentile(50), result.percentile(99), result.percentile(100), result.secondsPerHost())
	}
	for _, want := range []string{"all in after 2.00 s", "2 got an error", "1 × login: refused (HTTP 403) freshness", "1 × login: no answer in time"} {
		if !strings.Contains(result.String(), want) {
			t.Errorf("%q does not contain %q", result, want)
		}
	}
}

// TestMetricsAggregateRounds checks that the metrics are medians over the rounds, except for the
// number of rejected hosts, which is the maximum.
func TestMetricsAggregateRounds(t *testing.T) {
	r := roundResults{}
	if r.metrics(10_000, 1000) != nil {
		t.Error("got metrics without any rounds")
	}
	for _, seconds := range []int{30, 90, 40} {
		smallHerd := &herdResult{elapsed: 3 * time.Second, latencies: make([]time.Duration, 1000)}
		fullHerd := &herdResult{elapsed: time.Duration(seconds) * time.Second, latencies: make([]time.Duration, 10_000), rejectedHosts: seconds / 90}
		r.add(smallHerd, fullHerd)
	}
	got := r.metrics(10_000, 1000)
	if got["herd_10000_seconds"] != 40 || got["herd_10000_refused"] != 1 {
		t.Errorf("got metrics %v", got)
	}
	if growth := got["herd_cost_growth_1000_to_10000"]; growth < 1.33 || growth > 1.34 {
		t.Errorf("growth %f, want 4/3", growth)
	}
	if small := r.metrics(1000, 100); small["herd_1000_seconds"] != 40 || small["herd_10000_seconds"] != 0 {
		t.Errorf("metric names do not include the size of the herd: %v", small)
	}
}
