// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"cmp"

	"funlab.casa/omen/internal/shared/keylimestate"
)

// States returns a few words on each host that should be attested, keyed by its name. They are "attested"
// only if the host is attested as intended. The result is empty if the last poll could not tell. Any
// goroutine may call States.
func (c *Controller) States() map[string]string {
	if states := c.states.Load(); states != nil {
		return *states
	}
	return nil
}

func (p *poll) publishStates() {
	states := map[string]string{}
	for name, h := range p.hosts {
		if h.Settings != nil || h.shouldBeAttested() {
			states[name] = cmp.Or(h.lapse().label, string(keylimestate.Attested))
		}
	}
	p.states.Store(&states)
}
