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

// A machine is the host auth of the story, which boots: Debian, systemd, the package of
// omen-agent, Keylime's own unit for its agent, and a TPM that keeps its state.
type machine struct {
	*debian.Host
	container *nspawn.Container
	certs     []testnet.Certificate
}

// newMachine tells the story until OpenBao knows the machine and Keylime runs on spire,
// and installs the machine. It does not run yet.
func newMachine(ctx context.Context, t *testing.T) *machine {
	t.Helper()
	return newMachineOf(ctx, t, "")
}

// newMachineOf is newMachine with another archive, see nspawn.Container.
func newMachineOf(ctx context.Context, t *testing.T, archive string) *machine {
	t.Helper()
	runtime.LockOSThread() // the container ends with this thread
	m := &machine{certs: testnet.AuthCertificates()}
	m.Host = debian.NewHost(ctx, t, testnet.AuthIP+":9002", 2*time.Minute, func() error {
		if m.container == nil {
			return nil
		}
		return m.container.Remove()
	})
	m.install(archive)
	return m
}

// install lays a root with everything that packages bring, and what an operator writes.
func (m *machine) install(archive string) {
	m.T.Helper()
	tools, auth := m.Story.World.Tools, m.Story.Auth
	standin, err := tools.Program("fake-keylime-agent")
	must.OK(m.T, err)
	m.container = &nspawn.Container{
		Archive: archive, Network: true, Binds: []string{standin + ":/usr/bin/keylime_agent"},
		Writable: []string{nspawn.TPMBind(auth.TPM)},
	}
	m.Machine = m.container
	must.OK(m.T, m.container.Unpack(m.Context, tools.Module))
	m.certs[0].Service = nil // systemd knows
	m.configure("")
	must.OK(m.T, m.container.RootFS().Lay(m.Context, tools, auth))
}

// configure writes agent.toml, with more lines at its beginning.
func (m *machine) configure(more string) {
	m.T.Helper()
	m.write(more + m.Story.Auth.AgentTOML(m.certs))
}

// write writes agent.toml, with the TPM where it is inside.
func (m *machine) write(text string) {
	m.T.Helper()
	text = strings.ReplaceAll(text, m.Story.Auth.TPM.Device(), nspawn.TPMDevice(m.Story.Auth.TPM))
	must.OK(m.T, m.container.RootFS().Write(testnet.AgentConfig, text))
}

// powerCycle cuts the power and gives it back, to the TPM too; it returns when the boot
// is done.
func (m *machine) powerCycle() {
	m.T.Helper()
	must.OK(m.T, m.container.Cut())
	must.OK(m.T, m.Story.Auth.TPM.Reboot())
	must.OK(m.T, m.container.Boot(m.Context))
}
