// SPDX-License-Identifier: Apache-2.0

//go:build long

package boot_test

import (
	"context"
	"runtime"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nspawn"
	"funlab.casa/omen/internal/testutil/testnet"
)

func TestMain(m *testing.M) {
	nspawn.Become()
	testnet.Main(m.Run)
}

// A testHost is the host auth of the story, which boots: Debian, systemd, the package of
// omen-agent, Keylime's own unit for its agent, and a TPM that keeps its state.
type testHost struct {
	*debian.Host
	container *nspawn.Container
	certs     []testnet.Certificate
}

// newTestHost tells the story until OpenBao knows the machine and Keylime runs on spire,
// and installs the machine. It does not run yet.
func newTestHost(ctx context.Context, t *testing.T) *testHost {
	t.Helper()
	return newTestHostFromArchive(ctx, t, "")
}

// newTestHostFromArchive is newTestHost with another archive, see nspawn.Container.
func newTestHostFromArchive(ctx context.Context, t *testing.T, archive string) *testHost {
	t.Helper()
	runtime.LockOSThread() // the container ends with this thread
	h := &testHost{certs: testnet.AuthCertificates()}
	h.Host = debian.NewHost(ctx, t, testnet.AuthIP+":9002", 2*time.Minute, func() error {
		if h.container == nil {
			return nil
		}
		return h.container.Remove()
	})
	h.provision(archive)
	return h
}

// provision lays a root with everything that packages bring, and what an operator writes.
func (h *testHost) provision(archive string) {
	h.T.Helper()
	tools, auth := h.Story.World.Tools, h.Story.Auth
	fakeAgent, err := tools.Program("fake-keylime-agent")
	must.OK(h.T, err)
	h.container = &nspawn.Container{
		Archive: archive, Network: true, Binds: []string{fakeAgent + ":/usr/bin/keylime_agent"},
		Writable: []string{nspawn.TPMBind(auth.TPM)},
	}
	h.Machine = h.container
	must.OK(h.T, h.container.Unpack(h.Context, tools.Module))
	h.certs[0].Service = nil // systemd knows
	h.writeKeylimeConfig("")
	must.OK(h.T, h.container.RootFS().Lay(h.Context, tools, auth))
}

// writeKeylimeConfig writes agent.toml, with more lines at its beginning.
func (h *testHost) writeKeylimeConfig(prefix string) {
	h.T.Helper()
	h.writeAgentConfig(prefix + h.Story.Auth.AgentTOML(h.certs))
}

// writeAgentConfig writes agent.toml, with the TPM where it is inside.
func (h *testHost) writeAgentConfig(text string) {
	h.T.Helper()
	text = strings.ReplaceAll(text, h.Story.Auth.TPM.Device(), nspawn.TPMDevice(h.Story.Auth.TPM))
	must.OK(h.T, h.container.RootFS().Write(testnet.AgentConfig, text))
}

// powerCycle cuts the power and gives it back, to the TPM too; it returns when the boot
// is done.
func (h *testHost) powerCycle() {
	h.T.Helper()
	must.OK(h.T, h.container.Cut())
	must.OK(h.T, h.Story.Auth.TPM.Reboot())
	must.OK(h.T, h.container.Boot(h.Context))
}
