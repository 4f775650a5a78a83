// SPDX-License-Identifier: Apache-2.0

package faults_test

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// testTPMResets runs one renewal for each TPM command of a renewal, and reboots the TPM at that
// command. Only the interrupted renewal may fail. If afterExecution is true, the TPM executes the
// command but the response is lost. prepareScript runs on the host before each renewal.
func testTPMResets(ctx context.Context, t *testing.T, hosts []*testHost, afterExecution bool, prepareScript string) {
	for first := 1; ; first += len(hosts) {
		results := make([]testnet.Result, len(hosts))
		var group sync.WaitGroup
		for i, h := range hosts {
			must.Get(h.MustRun(ctx, "sh", "-c", prepareScript))(t)
			h.stateBeforeFault = h.readState(ctx, t)
			h.tpmProxy.arm(tpmFault{occurrence: first + i, afterExecution: afterExecution})
			group.Go(func() { results[i], _ = h.RunAgent(ctx, "renew") })
		}
		group.Wait()
		for i, h := range hosts {
			if !h.tpmProxy.disarm() {
				h.checkRenewed(ctx, t)
				return // the renewal has no more commands to test
			}
			name := fmt.Sprintf("%d %s", first+i, h.tpmProxy.sentCommands()[first+i-1])
			t.Run(name, func(t *testing.T) { h.checkResetResult(ctx, t, results[i]) })
		}
	}
}

// These are the values for the prepareScript argument of testTPMResets. deleteTPMState makes
// omen-agent lose its saved information about the TPM.
const (
	keepTPMState   = "true"
	deleteTPMState = "rm -r " + stateDir + "/state"
)

// checkResetResult checks that a renewal either succeeded, or failed with a TPM error and left the
// host unchanged.
func (h *testHost) checkResetResult(ctx context.Context, t *testing.T, r testnet.Result) {
	t.Helper()
	switch r.Code {
	case 0:
		h.checkRenewed(ctx, t)
	case 5:
		t.Log(r.Stderr)
		h.checkFailedAt(ctx, t, "tpm", "key")
		h.checkNoLeftovers(ctx, t)
	default:
		t.Error(r.ExitCodeError(h.Host, 5))
	}
}

// disarm cancels the armed fault, and reports whether it had already triggered.
func (p *tpmProxy) disarm() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	triggered := p.armedFault == nil
	p.armedFault = nil
	return triggered
}
