// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
)

// UsePlugin plans only the steps of [Init] that make an existing auth method run the installed plugin. A
// snapshot names the plugin of its own time, which a new machine may lack.
func UsePlugin(bao *openbao.Client) *plan.Plan {
	i := newInitializer(bao, InitOptions{AuthPath: bao.AuthPath})
	i.isPluginOnly = true
	for _, phase := range []func(){i.checkServer, i.checkNodes, i.planAuthMethod} {
		if bao.Err() == nil {
			phase()
		}
	}
	return i.Plan
}
