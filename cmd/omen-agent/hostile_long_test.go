// SPDX-License-Identifier: Apache-2.0

//go:build long

package main

import "testing"

// TestStatusOutputIsSanitized extends TestCommandOutputIsSanitized by running the slow status
// command for every value.
func TestStatusOutputIsSanitized(t *testing.T) {
	runWithHostileValues(t, func(string) []string { return []string{"--output json status"} })
}
