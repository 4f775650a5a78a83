// SPDX-License-Identifier: Apache-2.0

package polling

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"funlab.casa/omen/internal/testutil/testnet"
)

// quietPolls includes the polls after a restart.
const quietPolls = 30

// quietCost counts the requests and audit bytes of [quietPolls] polls during which nothing changes.
type quietCost struct {
	requests   int // of omen-agent on the tenant's host, to OpenBao and the verifier
	auditBytes int // for all hosts
}

func compareQuietFleets(prefix string, with, without quietCost) map[string]float64 {
	fmt.Fprintf(os.Stderr, "bench: %d quiet polls: %+v with attest_programs, %+v without\n", quietPolls, with, without)
	return map[string]float64{
		prefix + "_quiet_requests_over_plain": float64(with.requests) / float64(without.requests),
		prefix + "_quiet_audit_over_plain":    float64(with.auditBytes) / float64(without.auditBytes),
	}
}

// observeQuietFleet starts omen-agent on the tenant's host, and stops it again.
func (f *fleet) observeQuietFleet(ctx context.Context) (cost quietCost, err error) {
	before, err := os.Stat(f.spire.RootDir() + testnet.BaoAuditLog)
	if err != nil {
		return cost, err
	}
	c, err := startController(f.spire, pollInterval)
	if err != nil {
		return cost, err
	}
	var last poll
	for range quietPolls {
		if last, err = c.nextPoll(ctx); err != nil {
			return cost, err
		}
	}
	after, err := os.Stat(f.spire.RootDir() + testnet.BaoAuditLog)
	if err != nil {
		return cost, err
	}
	cost.auditBytes = int(after.Size() - before.Size())
	records, err := c.records("request")
	if err != nil {
		return cost, err
	}
	for _, r := range records {
		isCounted := strings.HasSuffix(r.Host, ":8200") || strings.HasSuffix(r.Host, ":8881")
		if isCounted && !r.Time.After(last.End) {
			cost.requests++
		}
	}
	return cost, c.process.Stop(time.Minute)
}
