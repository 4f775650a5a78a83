// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"fmt"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/testutil/baostub"
)

func TestInitExplainsWhyItCannotUseAPIAddress(t *testing.T) {
	for address, want := range map[string]string{"": "OpenBao has no api_addr", "https://127.0.0.1:8200": "other hosts cannot reach"} {
		i := &initializer{Plan: &plan.Plan{Bao: baostub.Start(t).Client}}
		i.server.Nodes = openbao.Nodes{{APIAddress: address}}
		i.findAddresses()
		baostub.CheckText(t, fmt.Sprint(i.Bao.Err()), want, "must have the form")
	}
}
