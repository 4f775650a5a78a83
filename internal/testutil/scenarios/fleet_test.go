// SPDX-License-Identifier: Apache-2.0

package scenarios

import "testing"

// TestDemoScenario plays what make demo shows.
func TestDemoScenario(t *testing.T) { runSteps(t, FleetSteps()) }
