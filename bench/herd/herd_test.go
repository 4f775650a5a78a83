// SPDX-License-Identifier: Apache-2.0

package herd

import (
	"maps"
	"os"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/testutil/must"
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
	for _, want := range []string{"all done after 2.00 s", "2 got an error", "1 × login: refused (HTTP 403) freshness", "1 × login: no answer in time"} {
		if !strings.Contains(result.String(), want) {
			t.Errorf("%q does not contain %q", result, want)
		}
	}
}

func TestCompareHerdsNamesTheirSizes(t *testing.T) {
	small := &herdResult{elapsed: time.Second, latencies: make([]time.Duration, 1)}
	full := &herdResult{elapsed: 6 * time.Second, latencies: []time.Duration{time.Second, 6 * time.Second}, backedOffHosts: 1}
	want := map[string]float64{"herd_2_seconds": 6, "herd_2_p99_seconds": 6, "herd_2_backed_off": 1, "herd_cost_growth_1_to_2": 3}
	if got := compareHerds(small, full); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestOnlyPermanentErrorsStopRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		errs := []error{&bao.Error{Kind: bao.KindUnreachable}, &bao.Error{Kind: bao.KindRefused, Rule: attest.RuleHostDisabled}}
		var history loginHistory
		start := time.Now()
		err := history.retry(t.Context(), func() error { return errs[history.attempts-1] })
		if waited := time.Since(start); err == nil || history.attempts != 2 || waited < time.Minute || waited > 2*time.Minute {
			t.Errorf("got %v after %d attempts and %s", err, history.attempts, waited)
		}
	})
}

// Package daemon does not export its delays, so the test compares the declarations.
func TestRetryDelaysMatchDaemon(t *testing.T) {
	valueOf := func(name, file string) string {
		source := must.Get(os.ReadFile(file))(t)
		match := regexp.MustCompile(`\s` + name + ` += (.*?time\.\w+)`).FindSubmatch(source)
		if match == nil {
			t.Fatalf("%s does not declare %s", file, name)
		}
		return string(match[1])
	}
	for name, file := range map[string]string{"minAttemptInterval": "daemon.go", "initialMaxDelay": "retry.go", "maxDelay": "retry.go"} {
		if got, want := valueOf(name, "renew.go"), valueOf(name, "../../internal/host/daemon/"+file); got != want {
			t.Errorf("%s is %s, but %s in the daemon", name, got, want)
		}
	}
	for failures, want := range map[int]time.Duration{1: 2 * time.Minute, 2: 4 * time.Minute, 99: 5 * time.Minute} {
		if shortest, longest := retryDelay(failures, 0), retryDelay(failures, 1); shortest != time.Minute || longest != want {
			t.Errorf("after %d failures: delays from %s to %s", failures, shortest, longest)
		}
	}
}
