// SPDX-License-Identifier: Apache-2.0

package herd

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
)

// A herdResult describes the renewals of many hosts that all started at the same time.
type herdResult struct {
	elapsed        time.Duration   // time until the last host had its certificate
	latencies      []time.Duration // time until each host had its certificate, sorted ascending
	rejectedHosts  int             // number of hosts that got an error other than a deferral
	retriedHosts   int             // number of hosts whose first login failed
	backedOffHosts int             // number of hosts that retried after a backoff
	errorCounts    map[string]int  // number of failed requests, keyed by error
	cpuTime        time.Duration   // CPU time of the servers and their plugins
}

func (r *herdResult) percentile(p int) time.Duration {
	return r.latencies[min(len(r.latencies)*p/100, len(r.latencies)-1)]
}

// herdTimeout returns a generous limit for the time that a herd may take to get its certificates.
func herdTimeout(hosts int) time.Duration {
	return 10*time.Minute + time.Duration(hosts)*30*time.Millisecond
}

// runHerd simulates a power cut on the hosts and starts all their renewals at once. It returns an
// error if any host is refused permanently, or has no certificate within herdTimeout.
func runHerd(ctx context.Context, hosts []*host) (*herdResult, error) {
	ctx, cancel := context.WithTimeout(ctx, herdTimeout(len(hosts)))
	defer cancel()
	for _, h := range hosts {
		h.simulatePowerCut()
	}
	var (
		result    = &herdResult{latencies: make([]time.Duration, len(hosts)), errorCounts: map[string]int{}}
		errs      []error
		mu        sync.Mutex
		wg        sync.WaitGroup
		start     = make(chan struct{})
		startTime time.Time
	)
	for i, h := range hosts {
		wg.Go(func() {
			var history loginHistory
			<-start
			issuedAt, err := h.renew(ctx, &history)
			mu.Lock()
			defer mu.Unlock()
			result.latencies[i] = issuedAt.Sub(startTime)
			result.add(&history)
			if err != nil {
				result.latencies[i] = time.Since(startTime)
				errs = append(errs, err)
			}
		})
	}
	startTime = time.Now()
	close(start)
	wg.Wait()
	slices.Sort(result.latencies)
	result.elapsed = result.percentile(100)
	if len(errs) > 0 {
		return result, fmt.Errorf("%d have no certificate after %s, one of them because of: %w", len(errs), result.elapsed.Round(time.Second), errs[0])
	}
	return result, nil
}

// add counts the retries and errors of one host.
func (r *herdResult) add(history *loginHistory) {
	if len(history.httpErrors)+len(history.transportErrors) > 0 {
		r.rejectedHosts++
	}
	if history.restarts > 0 || history.attempts > 1 {
		r.retriedHosts++
	}
	if history.attempts > 1 {
		r.backedOffHosts++
	}
	for _, reason := range slices.Concat(history.httpErrors, history.transportErrors) {
		r.errorCounts[reason]++
	}
}

func (r *herdResult) secondsPerHost() float64 { return r.elapsed.Seconds() / float64(len(r.latencies)) }

// String returns a one-line summary.
func (r *herdResult) String() string {
	var text strings.Builder
	fmt.Fprintf(&text, "herd of %d: all done after %.2f s, half after %.2f s, 99 of 100 after %.2f s; "+
		"%.2f ms of processor time a host in the servers and plugins; %d got an error, %d restarted the login, %d backed off",
		len(r.latencies), r.elapsed.Seconds(), r.percentile(50).Seconds(), r.percentile(99).Seconds(),
		r.cpuTime.Seconds()*1000/float64(len(r.latencies)), r.rejectedHosts, r.retriedHosts, r.backedOffHosts)
	for _, reason := range slices.Sorted(maps.Keys(r.errorCounts)) {
		fmt.Fprintf(&text, "; %d × %s", r.errorCounts[reason], reason)
	}
	return text.String()
}
