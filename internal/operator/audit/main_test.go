// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"os"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/fleettest"
)

var testServer *fleettest.Server

func TestMain(m *testing.M) { os.Exit(fleettest.Main(m, &testServer)) }

func newTestFleet(t *testing.T) (*fleettest.Fleet, *openbao.Client) {
	t.Helper()
	return testServer.NewFleet(t), openbao.Open(t.Context())
}
