// SPDX-License-Identifier: Apache-2.0

package keylime_test

import (
	"os"
	"testing"

	"funlab.casa/omen/internal/testutil/testnet"
)

func TestMain(m *testing.M) {
	if os.Args[0] == pollerProgram {
		os.Exit(runPoller())
	}
	testnet.Main(m.Run)
}

// must ends the test on an error.
func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// check is must for a call with a result: check(h.ReadFile(path))(t).
func check[T any](value T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		must(t, err)
		return value
	}
}
