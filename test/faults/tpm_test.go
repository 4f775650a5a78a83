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

// testTPMResets: a TPM that loses its power with any command of a renewal, and has it again,
// costs that renewal at most. Where it is answered the TPM has done what it was told, and
// nobody heard. What is prepared before each may make a stranger of the host.
func testTPMResets(ctx context.Context, t *testing.T, hosts []*testHost, afterExecution bool, prepareScript string) {
	for first := 1; ; first += len(hosts) {
		results := make([]testnet.Result, len(hosts))
		var group sync.WaitGroup
		for i, h := range hosts {
			must.Get(h.Must(ctx, "sh", "-c", prepareScript))(t)
			h.before = h.readState(ctx, t)
			h.tpmProxy.arm(tpmFault{occurrence: first + i, afterExecution: afterExecution})
			group.Go(func() { results[i], _ = h.RunAgent(ctx, "renew") })
		}
		group.Wait()
		for i, h := range hosts {
			if !h.tpmProxy.disarm() {
				h.checkRenewed(ctx, t)
				return // so many commands there are not
			}
			name := fmt.Sprintf("%d %s", first+i, h.tpmProxy.sentCommands()[first+i-1])
			t.Run(name, func(t *testing.T) { h.checkResetResult(ctx, t, results[i]) })
		}
	}
}

// What makes no stranger of a host, and what does: its record of the TPM is lost.
const (
	keepTPMState   = "true"
	deleteTPMState = "rm -r " + stateDir + "/state"
)

// checkResetResult wants a renewal that is done, or one that says that it is the TPM.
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
		t.Error(r.Unexpected(h.Host, 5))
	}
}

// disarm reports that the loss that was armed has come, and forgets it.
func (p *tpmProxy) disarm() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	triggered := p.armed == nil
	p.armed = nil
	return triggered
}
