// SPDX-License-Identifier: Apache-2.0

package guide

import (
	"testing"

	"funlab.casa/omen/internal/testutil/testnet"
)

func TestMain(m *testing.M) { testnet.Main(m.Run) }
