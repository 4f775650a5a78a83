// SPDX-License-Identifier: Apache-2.0

//go:build long

package plugin

import "testing"

// Only a long flood reveals a memory leak of a few hundred bytes per client.
func TestUnknownClientFloodAtScale(t *testing.T) { testUnknownClientFlood(t, 20_000) }

func TestBadProofFloodAtScale(t *testing.T) { testBadProofFlood(t, 2_000) }

func TestRandomOperationsAtScale(t *testing.T) { testRandomOperations(t, 400) }

func TestInventoryImportsTenThousandHosts(t *testing.T) { testLargeInventory(t, largeFleetSize) }
