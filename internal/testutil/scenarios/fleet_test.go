// SPDX-License-Identifier: Apache-2.0

package scenarios

import "testing"

// TestDemoScenario runs the same steps as "make demo".
func TestDemoScenario(t *testing.T) { runSteps(t, FleetSteps()) }
