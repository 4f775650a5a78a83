// SPDX-License-Identifier: Apache-2.0

package polling

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/testnet"
)

// MeasureAuditLog returns the bytes that OpenBao's audit log gains in a poll during which nothing changes. It
// sets up a fleet of pull agents, as [Measure] does.
func MeasureAuditLog(ctx context.Context, network *testnet.Network, agents int) (float64, error) {
	const (
		startupPolls  = 3 // omen-agent also logs in and checks in when it starts
		measuredPolls = 5
	)
	ctx, stopAgents := context.WithCancel(ctx)
	defer stopAgents()
	f, err := newFleet(ctx, network, agents, Pull, rareQuotes)
	if err != nil {
		return 0, err
	}
	if _, err := f.attestAll(ctx); err != nil {
		return 0, err
	}
	c, err := startController(f.spire, pollInterval)
	if err != nil {
		return 0, err
	}
	for range startupPolls + measuredPolls {
		if _, err := c.nextPoll(ctx); err != nil {
			return 0, err
		}
	}
	log, err := f.spire.ReadFile(testnet.BaoAuditLog)
	if err != nil {
		return 0, err
	}
	ends := pollEnds(log)
	if len(ends) < startupPolls+measuredPolls {
		return 0, fmt.Errorf("the audit log has only %d reports on Keylime", len(ends))
	}
	last := len(ends) - 1
	return float64(ends[last]-ends[last-measuredPolls]) / measuredPolls, f.checkAttested(ctx)
}

// pollEnds returns the offsets in an audit log at which a poll's report ends.
func pollEnds(log []byte) (offsets []int) {
	offset := 0
	for line := range bytes.Lines(log) {
		offset += len(line)
		var entry baotest.AuditEntry
		if json.Unmarshal(line, &entry) != nil {
			continue // OpenBao may be writing the last line
		}
		isReport := entry.Request.Operation == "update" && entry.Request.Path == keylimestate.Path(openbao.DefaultAuthPath)
		if isReport && entry.Type == "response" {
			offsets = append(offsets, offset)
		}
	}
	return offsets
}
