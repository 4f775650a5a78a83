// SPDX-License-Identifier: Apache-2.0

// Package polling compares the duration of a poll by omen-agent's Keylime controller with the time
// that the verifier needs to list its agents. Start reading at [Measure].
//
// OpenBao, the verifier, the registrar and omen-agent are real. The hosts are software TPMs that
// log in to OpenBao once. Push agents send nothing, and pull agents respond with real quotes.
package polling

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"

	"funlab.casa/omen/bench/load"
	"funlab.casa/omen/internal/testutil/testnet"
)

const (
	timedPairs = 15
	// pollInterval is long enough to download the verifier's list between two polls.
	pollInterval = 4 * time.Second
	// imaLogsPerPoll is the number of IMA logs that the controller checks in one poll.
	imaLogsPerPoll = 32
)

// Mode is the way in which the verifier gets its evidence.
type Mode int

// The modes of a verifier.
const (
	Push Mode = iota
	Pull
)

// Measure sets up a fleet with the given number of agents, and returns the metrics. OpenBao must
// already be running in the test network w, but must not be set up for Omen yet.
func Measure(ctx context.Context, network *testnet.Network, agents int, mode Mode) (map[string]float64, error) {
	ctx, stopAgents := context.WithCancel(ctx)
	defer stopAgents()
	f, err := newFleet(ctx, network, agents, mode, rareQuotes)
	if err != nil {
		return nil, err
	}
	addSeconds, err := f.attestAll(ctx)
	if err != nil {
		return nil, err
	}

	c, err := startController(f.spire, pollInterval)
	if err != nil {
		return nil, err
	}
	first, err := c.nextPoll(ctx)
	if err != nil {
		return nil, err
	}
	metrics := map[string]float64{}
	if mode == Push { // the pull agents have no runtime policy
		if metrics["keylime_ima_poll_over_list"], err = f.timeIMAPolls(ctx, c); err != nil {
			return nil, err
		}
	}
	polls, lists, err := f.timePairs(ctx, c)
	if err != nil {
		return nil, err
	}
	if err := f.checkAttested(ctx); err != nil {
		return nil, err
	}
	fmt.Fprintf(os.Stderr, "bench: seconds of the polls: first %.2f, then %.2f; of the lists: %.2f\n", first.Duration.Seconds(), polls, lists)
	prefix := "keylime_"
	if mode == Pull {
		prefix += "pull_"
	}
	metrics[prefix+"poll_over_list"] = load.MedianRatio(polls, lists)
	metrics[prefix+"first_poll_over_list"] = first.Duration.Seconds() / load.Median(lists)
	metrics[prefix+"poll_seconds"] = load.Median(polls)
	metrics[prefix+"list_seconds"] = load.Median(lists)
	metrics[prefix+"add_seconds"] = addSeconds
	return metrics, nil
}

// timeIMAPolls compares the polls in which a new controller checks the hosts' IMA logs with the
// verifier's list. It returns the ratio once the controller has checked every log.
func (f *fleet) timeIMAPolls(ctx context.Context, c *controller) (float64, error) {
	polls, lists, err := f.timePairs(ctx, c)
	if err != nil {
		return 0, err
	}
	if c.pollsReturned*imaLogsPerPoll > f.agents {
		return 0, fmt.Errorf("%d agents have too few IMA logs for %d polls", f.agents, c.pollsReturned)
	}
	fmt.Fprintf(os.Stderr, "bench: seconds of the polls that check IMA logs: %.2f; of the lists: %.2f\n", polls, lists)
	for c.pollsReturned*imaLogsPerPoll < f.agents {
		if _, err := c.nextPoll(ctx); err != nil {
			return 0, err
		}
	}
	return load.MedianRatio(polls, lists), nil
}

// timePairs alternately downloads the verifier's agent list and waits for a poll, and returns the
// durations in seconds. It discards a pair if the download and the poll overlapped, because they
// slow each other down.
func (f *fleet) timePairs(ctx context.Context, c *controller) (pollTimes, listTimes []float64, err error) {
	for range 2 * timedPairs {
		listTime, err := f.timeList(ctx)
		if err != nil {
			return nil, nil, err
		}
		listEnd := time.Now()
		poll, err := c.nextPoll(ctx)
		if err != nil {
			return nil, nil, err
		}
		if poll.Agents != f.agents {
			return nil, nil, fmt.Errorf("a poll saw %d of %d agents", poll.Agents, f.agents)
		}
		if poll.start().Before(listEnd) {
			continue
		}
		pollTimes = append(pollTimes, poll.Duration.Seconds())
		listTimes = append(listTimes, listTime.Seconds())
		if len(pollTimes) == timedPairs {
			return pollTimes, listTimes, nil
		}
	}
	return nil, nil, fmt.Errorf("a poll and a list do not fit into %s: the machine is too busy", pollInterval)
}

// timeList returns how long it takes to download the verifier's bulk list. Decoding is not counted.
func (f *fleet) timeList(ctx context.Context) (time.Duration, error) {
	tenant, err := f.spire.KeyPair("tenant")
	if err != nil {
		return 0, err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(f.network.RootPEM())
	client := &http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		TLSClientConfig:   &tls.Config{Certificates: []tls.Certificate{tenant}, RootCAs: roots, ServerName: verifierName},
	}}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+f.spire.IP+":8881/v2.1/agents/?bulk=True", nil)
	if err != nil {
		return 0, err
	}

	start := time.Now()
	response, err := client.Do(request)
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return 0, err
	}
	elapsed := time.Since(start)

	var list struct{ Results map[string]json.RawMessage }
	if err := json.Unmarshal(body, &list); err != nil {
		return 0, fmt.Errorf("decode the verifier's list: %w", err)
	}
	if len(list.Results) != f.agents {
		return 0, fmt.Errorf("the verifier lists %d of %d agents (%s)", len(list.Results), f.agents, response.Status)
	}
	return elapsed, nil
}
