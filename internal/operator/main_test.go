// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"os"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

var testServer *fleettest.Server

func TestMain(m *testing.M) { os.Exit(fleettest.Main(m, &testServer)) }

// newTestFleet creates a fleet for one test, and connects to it as the operator.
func newTestFleet(t *testing.T) (*fleettest.Fleet, *openbao.Client) {
	t.Helper()
	return testServer.NewFleet(t), connect(t)
}

func connect(t *testing.T) *openbao.Client {
	t.Helper()
	bao := openbao.Open(t.Context())
	must.OK(t, bao.Err())
	return bao
}
