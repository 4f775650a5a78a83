// SPDX-License-Identifier: Apache-2.0

package keylime_test

import (
	"os"
	"testing"

	"funlab.casa/omen/internal/testutil/testnet"
)

func TestMain(m *testing.M) {
	if os.Args[0] == pollerProgram {
		os.Exit(runPoller())
	}
	testnet.Main(m.Run)
}
