// SPDX-License-Identifier: Apache-2.0

//go:build long

package main

import "testing"

// TestStatusOutputIsSanitized is TestCommandOutputIsSanitized for status, with every value.
func TestStatusOutputIsSanitized(t *testing.T) {
	runWithHostileValues(t, func(string) []string { return []string{"--output json status"} })
}
