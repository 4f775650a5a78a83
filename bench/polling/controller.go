// SPDX-License-Identifier: Apache-2.0

package polling

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"time"

	"funlab.casa/omen/internal/testutil/testnet"
)

// pollTimeout bounds the wait for one poll, which may add every agent.
const pollTimeout = 10 * time.Minute

// A controller is a running "omen-agent run" process whose debug log records each poll of Keylime.
type controller struct {
	host          *testnet.Host
	process       *testnet.Process
	pollsReturned int // number of polls that nextPoll has returned
}

// A poll is the controller's log record of one poll.
type poll struct {
	End      time.Time     `json:"time"`
	Duration time.Duration `json:"duration"`
	Agents   int           `json:"agents"`
}

func (p poll) start() time.Time { return p.End.Add(-p.Duration) }

func startController(h *testnet.Host, interval time.Duration) (*controller, error) {
	if err := h.SetPollInterval(interval); err != nil {
		return nil, err
	}
	if err := h.WriteFile(testnet.DaemonLog, nil, 0o640); err != nil {
		return nil, err
	}
	process, err := h.Start(testnet.DaemonLog, "omen-agent", "--log-level", "debug", "--log-format", "json", "run")
	if err != nil {
		return nil, err
	}
	return &controller{host: h, process: process}, nil
}

// nextPoll returns the next poll in the log, waiting for it if necessary.
func (c *controller) nextPoll(ctx context.Context) (poll, error) {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	var polls []poll
	err := c.process.WaitUntil(ctx, func(context.Context) (err error) {
		polls, err = c.loggedPolls()
		if err == nil && len(polls) <= c.pollsReturned {
			err = errors.New("no new poll is logged")
		}
		return err
	})
	if err != nil {
		return poll{}, err
	}
	c.pollsReturned++
	return polls[c.pollsReturned-1], nil
}

func (c *controller) loggedPolls() ([]poll, error) { return readLog[poll](c.host, "polled Keylime") }

// A record is any line of the controller's log.
type record struct {
	Time time.Time `json:"time"`
	Host string    `json:"host"`
}

func (c *controller) records(message string) ([]record, error) {
	return readLog[record](c.host, message)
}

// readLog decodes the complete lines of the controller's log that have the given message.
func readLog[T any](h *testnet.Host, message string) ([]T, error) {
	log, err := h.ReadFile(testnet.DaemonLog)
	if err != nil {
		return nil, err
	}
	var records []T
	for line := range bytes.Lines(log) {
		if !bytes.Contains(line, []byte(`"msg":"`+message+`"`)) || !bytes.HasSuffix(line, []byte("\n")) {
			continue
		}
		var r T
		if err := json.Unmarshal(line, &r); err != nil {
			return nil, err
		}
		records = append(records, r)
	}
	return records, nil
}
