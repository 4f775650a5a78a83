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

// The test binary has three roles. When go test starts it, it boots the container and runs itself
// inside. In the container, it runs the tests. Under a name from helperPrograms, it acts as a
// command for the tests' units.
const (
	insideEnv  = "OMEN_TEST_SYSTEMD" // set in the container
	venvEnv    = "OMEN_TEST_VENV"    // path of Keylime's virtual environment, inside and outside
	testBinary = "/opt/omen/test"    // path of this binary in the container
)

func TestMain(m *testing.M) {
	nspawn.ExecIfLauncher()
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
