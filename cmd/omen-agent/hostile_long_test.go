// SPDX-License-Identifier: Apache-2.0

//go:build long

package main

import "testing"

// TestHostileTextsInStatus is TestHostileTexts for status, with every value.
func TestHostileTextsInStatus(t *testing.T) {
	bendValues(t, func(string) []string { return []string{"--output json status"} })
}
