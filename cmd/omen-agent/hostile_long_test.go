// SPDX-License-Identifier: Apache-2.0

//go:build long

package main

import "testing"

// TestStatusOutputIsSanitized is like TestCommandOutputIsSanitized, but runs the slow "status"
// command for every value in agent.toml.
func TestStatusOutputIsSanitized(t *testing.T) {
	runWithHostileValues(t, func(string) []string { return []string{"--output json status"} })
}
