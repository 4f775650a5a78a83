// SPDX-License-Identifier: Apache-2.0

//go:build long || keylimeagent

package firsthour

import (
	"testing"

	"funlab.casa/omen/test/nspawn"
	"funlab.casa/omen/test/world"
)

func TestMain(m *testing.M) {
	nspawn.Become()
	world.Main(m.Run)
}
