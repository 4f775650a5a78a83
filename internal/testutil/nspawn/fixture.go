// SPDX-License-Identifier: Apache-2.0

package nspawn

import (
	"context"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/tpmsim"
)

// TPMDir is the directory inside a container where [TPMBind] mounts a software TPM's socket.
const TPMDir = "/opt/tpm"

// TPMBind returns the entry of [Container.WritableBinds] that lets a container use tpm.
func TPMBind(tpm *tpmsim.TPM) string { return filepath.Dir(tpm.Socket()) + ":" + TPMDir }

// TPMSocket returns the path of tpm's socket inside a container that has the mount from [TPMBind].
func TPMSocket(tpm *tpmsim.TPM) string { return TPMDir + "/" + filepath.Base(tpm.Socket()) }

// TPMDevice returns [TPMSocket] in the form that agent.toml and the --tpm flag expect.
func TPMDevice(tpm *tpmsim.TPM) string { return "unix:" + TPMSocket(tpm) }

// A Fixture is a container that belongs to one test. Test suites embed it and add their own helpers.
type Fixture struct {
	*Container
	t testing.TB
}

// NewFixture unpacks the root file system of c from the cache in moduleDir, and removes c when the
// test ends. It does not boot the container.
func NewFixture(ctx context.Context, t testing.TB, moduleDir string, c *Container) *Fixture {
	t.Helper()
	t.Cleanup(func() { must.OK(t, c.Remove()) })
	must.OK(t, c.Unpack(ctx, moduleDir))
	return &Fixture{Container: c, t: t}
}

// WriteFile writes a world-readable file into the container, and fails the test on an error.
func (f *Fixture) WriteFile(path, content string) {
	f.t.Helper()
	must.OK(f.t, f.RootFS().WriteFile(path, content))
}

// RootFS returns the container's root file system, for changing it from outside.
func (c *Container) RootFS() debian.Root { return debian.Root(c.RootDir()) }
