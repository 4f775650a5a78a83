// SPDX-License-Identifier: Apache-2.0

package tpmsim

import (
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
)

// Start runs simulated device number 0 for the duration of a test. Each call starts a separate
// clone, so tests do not affect each other. At cleanup, every object or session that is still
// loaded is reported as a test error.
func Start(t testing.TB) *TPM {
	t.Helper()
	return Device(t, 0)
}

// StartN runs devices 0 to n-1 at the same time. Each has a different identity.
func StartN(t testing.TB, n int) []*TPM {
	t.Helper()
	devices := make([]*TPM, n)
	for i := range devices {
		devices[i] = Device(t, i)
	}
	return devices
}

// Device is like [Start], for device number i. Devices with different numbers have different EKs,
// and devices with the same number are clones of each other.
func Device(t testing.TB, i int) *TPM {
	t.Helper()
	state := DeviceState(t, i)
	device, err := state.Start(Options{})
	fatalOnError(t, err)
	t.Cleanup(func() { stopAndCheckLeaks(t, device) })
	return device
}

// DeviceState returns a powered-off copy of device number i, in a temporary directory that is
// removed when the test ends.
func DeviceState(t testing.TB, i int) *State {
	t.Helper()
	image, err := sharedFactory.device(i)
	fatalOnError(t, err)
	dir := tempDir(t)
	fatalOnError(t, image.write(dir))
	return &State{dir: dir}
}

// TestCA returns a copy of the CA that manufactured all numbered devices in this test binary. The
// copy is removed when the test ends.
func TestCA(t testing.TB) *CA {
	t.Helper()
	_, err := sharedFactory.device(0)
	fatalOnError(t, err)
	dir := tempDir(t)
	fatalOnError(t, sharedFactory.ca.write(dir))
	ca, err := NewCA(dir)
	fatalOnError(t, err)
	return ca
}

// tempDir is like t.TempDir, but the path does not contain the test's name. A comma in that name
// would break swtpm's option parsing.
func tempDir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "tpmsim")
	fatalOnError(t, err)
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Errorf("tpmsim: %v", err)
		}
	})
	return dir
}

// fatalOnError fails the test if err is not nil. It never skips the test, even if swtpm is missing.
func fatalOnError(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("tpmsim: %v", err)
	}
}

// stopAndCheckLeaks stops the device, and reports a test error for each leaked object or session.
func stopAndCheckLeaks(t testing.TB, device *TPM) {
	t.Helper()
	if err := device.Stop(); err != nil {
		t.Errorf("tpmsim: stop TPM: %v", err)
	}
	leaks, err := device.Leaks()
	if err != nil {
		t.Errorf("tpmsim: %v", err)
	}
	for _, handle := range leaks {
		t.Errorf("tpmsim: %s 0x%08x was left in the TPM", handleTypeName(uint32(handle)>>24), uint32(handle))
	}
}

func handleTypeName(handleType uint32) string {
	switch handleType {
	case 0x80:
		return "object"
	case 0x02, 0x03:
		return "session"
	}
	return "handle"
}

// sharedFactory caches devices for all tests in a binary, because manufacturing is slow. The cache
// is in memory, because this package has no exit hook in which to delete files.
var sharedFactory deviceFactory

type deviceFactory struct {
	mu      sync.Mutex
	ca      dirSnapshot
	devices map[int]dirSnapshot
}

func (f *deviceFactory) device(i int) (dirSnapshot, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if image, ok := f.devices[i]; ok {
		return image, nil
	}
	image, err := f.manufacture(fmt.Sprintf("device-%d", i))
	if err != nil {
		return nil, err
	}
	if f.devices == nil {
		f.devices = map[int]dirSnapshot{}
	}
	f.devices[i] = image
	return image, nil
}

func (f *deviceFactory) manufacture(name string) (dirSnapshot, error) {
	dir, err := os.MkdirTemp("", "tpmsim")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	if err = f.ca.write(dir); err != nil {
		return nil, err
	}
	ca, err := NewCA(dir)
	if err != nil {
		return nil, err
	}
	state, err := ca.Manufacture(name)
	if err != nil {
		return nil, err
	}
	if f.ca, err = readSnapshot(dir); err != nil {
		return nil, err
	}
	return readSnapshot(filepath.Clean(state.Dir()))
}
