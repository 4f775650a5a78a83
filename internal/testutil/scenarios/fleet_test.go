// SPDX-License-Identifier: Apache-2.0

package scenarios

import "testing"

// TestFleet plays what make demo shows.
func TestFleet(t *testing.T) { playSteps(t, FleetSteps()) }
