// SPDX-License-Identifier: Apache-2.0

//go:build long && amd64

package lsm

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// moduleEnv is set only in a guest, to the name of the enforcing security module.
const moduleEnv = "OMEN_TEST_CONFINED"

// TestMain has two roles. Under "go test", it boots the guests and runs this test binary in each.
// Inside a guest, it runs the tests.
func TestMain(m *testing.M) {
	if os.Getenv(moduleEnv) != "" {
		os.Exit(m.Run())
	}
	if err := runInGuests(context.Background()); err != nil {
		fmt.Fprintln(os.Stderr, "test/lsm:", err)
		os.Exit(1)
	}
}

func runInGuests(ctx context.Context) error {
	image, err := filepath.EvalSymlinks("../../.cache/debian-confined")
	if err != nil {
		return fmt.Errorf("%w: run test/setup/confined-disk.sh", err)
	}
	dir, err := os.MkdirTemp("", "omen-confined-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	var errs []error
	for _, module := range slices.Sorted(maps.Keys(moduleKernelArgs)) {
		output, err := guest{module, image, dir}.run(ctx)
		fmt.Printf("%s:\n%s", module, output)
		if err == nil && !testsPassed(output) {
			err = fmt.Errorf("the tests failed under %s", module)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
