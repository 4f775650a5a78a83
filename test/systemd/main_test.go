// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/testutil/nspawn"
)

// The test binary plays every part: started by go test it boots the container
// and runs itself inside; inside it runs the tests; and under the name of a part
// it is what a unit of the tests calls.
const (
	insideEnv  = "OMEN_TEST_SYSTEMD" // set inside
	venvEnv    = "OMEN_TEST_VENV"    // the Python environment, the same path inside
	testBinary = "/opt/omen/test"    // this binary, inside
)

func TestMain(m *testing.M) {
	nspawn.Become()
	if helper, ok := helperPrograms[filepath.Base(os.Args[0])]; ok {
		exit(helper(os.Args[1:]))
	}
	if inSandbox() {
		os.Exit(m.Run())
	}
	if os.Getenv(insideEnv) != "" {
		if err := installKeylime(os.Getenv(venvEnv)); err != nil {
			exit(err)
		}
		if err := startFakeRegistrar(); err != nil {
			exit(err)
		}
		os.Exit(m.Run())
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	code, err := runInContainer(ctx)
	stop()
	if err != nil {
		exit(err)
	}
	os.Exit(code)
}

func exit(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "test/systemd:", err)
		os.Exit(1)
	}
	os.Exit(0)
}
