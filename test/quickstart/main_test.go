// SPDX-License-Identifier: Apache-2.0

//go:build long || keylimeagent || vm

package quickstart

import (
	"testing"

	"funlab.casa/omen/internal/testutil/nspawn"
	"funlab.casa/omen/internal/testutil/testnet"
)

func TestMain(m *testing.M) {
	nspawn.ExecIfLauncher()
	testnet.Main(m.Run)
}
