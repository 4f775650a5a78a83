// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"cmp"
	"context"
	"fmt"
	"maps"

	"funlab.casa/omen/install"
)

// An imaRead asks a pull agent for its IMA log, as the verifier does. It runs in the background, because the host may
// stall on purpose.
type imaRead struct {
	host, address string
	registration  *registration

	done        chan struct{} // closed once the next two fields are set
	hasPrograms bool
	err         error

	isSlow      bool // whether it has outlasted a poll's wait
	isCollected bool
}

// isRunning accepts nil.
func (r *imaRead) isRunning() bool {
	if r == nil {
		return false
	}
	select {
	case <-r.done:
		return false
	default:
		return true
	}
}

// startIMAReads waits briefly for the results, except for hosts that were slow last time.
func (p *poll) startIMAReads(ctx context.Context, reads []*imaRead) {
	if len(reads) == 0 {
		return
	}
	c, slots, verifierVersions := p.Controller, p.programs.imaSlots, p.keylime.verifierVersions
	p.programs.start(ctx, func(ctx context.Context) {
		err := catchPanic(c.log, func() error {
			return c.tenant.WithKeylime(ctx, func(tenant install.Tenant) error {
				k := &keylimeClient{Tenant: tenant, verifierVersions: verifierVersions}
				runEach(ctx, c.log, slots, reads, func(r *imaRead) { r.finish(r.run(ctx, k)) })
				return nil
			})
		})
		for _, r := range reads {
			if r.isRunning() {
				r.finish(false, cmp.Or(err, ctx.Err(), errPanic))
			}
		}
	})
	ctx, cancel := context.WithTimeout(ctx, p.imaWait)
	defer cancel()
	for _, r := range reads {
		if last := p.programs.imaReads[r.host]; last == nil || !last.isSlow {
			select {
			case <-r.done:
			case <-ctx.Done():
				p.followUp = true
			}
		}
		r.isSlow = r.isRunning()
		p.programs.imaReads[r.host] = r
	}
}

func (r *imaRead) run(ctx context.Context, k *keylimeClient) (hasPrograms bool, err error) {
	get, version, err := k.connectAgent(ctx, r.address, r.registration)
	if err != nil {
		return false, err
	}
	var response struct {
		Entries string `json:"ima_measurement_list"`
	}
	err = get(ctx, fmt.Sprintf("/v%s/quotes/integrity?nonce=%s&mask=%#x&partial=1&ima_ml_entry=0", version, newNonce(), imaMask), &response)
	return programEntry.MatchString(response.Entries), err
}

func (r *imaRead) finish(hasPrograms bool, err error) {
	r.hasPrograms = hasPrograms
	r.err = err
	close(r.done)
}

// collectIMAReads records each new result. It keeps a read that has failed, so that the next one knows if it was slow.
func (p *poll) collectIMAReads() {
	maps.DeleteFunc(p.programs.imaReads, func(name string, r *imaRead) bool {
		if r.isRunning() {
			return false
		}
		h := p.hosts[name]
		if h == nil || !h.hasCheckedLog() {
			return true
		}
		if !r.isCollected {
			r.isCollected = true
			p.recordIMALog(h, r.hasPrograms, r.err)
		}
		return r.err == nil
	})
}
