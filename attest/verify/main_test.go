// SPDX-License-Identifier: Apache-2.0

package verify_test

import (
	"os"
	"testing"

	"funlab.casa/omen/internal/testutil/testenv"
)

func TestMain(m *testing.M) {
	testenv.RequireForExamples(testenv.Swtpm())
	os.Exit(m.Run())
}
