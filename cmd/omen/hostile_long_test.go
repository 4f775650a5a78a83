// SPDX-License-Identifier: Apache-2.0

//go:build long

package main

import "testing"

func TestHostileServerSlow(t *testing.T) { tryHostile(t, slowLines) }
