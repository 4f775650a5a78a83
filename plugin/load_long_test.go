// SPDX-License-Identifier: Apache-2.0

//go:build long

package plugin

import "testing"

// Only a long flood reveals a memory leak of a few hundred bytes per client.
func TestLongUnknownClientFloodLeavesNoState(t *testing.T) { testUnknownClientFlood(t, 20_000) }

func TestLongBadProofFloodDoesNotLockOutHost(t *testing.T) { testBadProofFlood(t, 2_000) }

func TestLongRandomOperationsKeepCacheConsistent(t *testing.T) { testRandomOperations(t, 400) }

func TestInventoryImportsTenThousandHosts(t *testing.T) { testLargeInventory(t, largeFleetSize) }
