// SPDX-License-Identifier: Apache-2.0

//go:build long

package plugin

import "testing"

// Only a flood of this length shows a few hundred bytes that are kept for each caller.
func TestLongFloodOfStrangers(t *testing.T) { floodOfStrangers(t, 20_000) }

func TestLongFloodOfBadProofs(t *testing.T) { floodOfBadProofs(t, 2_000) }

func TestLongStoreByChance(t *testing.T) { storeByChance(t, 400) }

func TestInventoryOfTenThousandHosts(t *testing.T) { inventoryOf(t, many) }
