// SPDX-License-Identifier: Apache-2.0

//go:build long

package main

import "testing"

func TestHostileServerOutputIsSanitizedInSlowCommands(t *testing.T) {
	runAgainstHostileServer(t, slowCommands)
}
