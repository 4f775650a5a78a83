// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"os"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

var server *fleettest.Server

func TestMain(m *testing.M) { os.Exit(fleettest.Main(m, &server)) }

// open makes a fleet for a test, and connects as its operator.
func open(t *testing.T) (*fleettest.Fleet, *openbao.Client) {
	t.Helper()
	return server.New(t), connect(t)
}

func connect(t *testing.T) *openbao.Client {
	t.Helper()
	bao := openbao.Open(t.Context())
	must.OK(t, bao.Err())
	return bao
}
