// SPDX-License-Identifier: Apache-2.0

//go:build long

package main

import "testing"

func TestSlowCommandsSanitizeServerOutput(t *testing.T) {
	runAgainstHostileServer(t, slowCommands)
}
