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
	nspawn.ExecIfLauncher()
	testnet.Main(m.Run)
}

// A testHost runs the test network's host "auth" in a bootable Debian container. It has systemd,
// the omen-agent package, Keylime's unit for its agent, and a TPM whose state survives reboots.
type testHost struct {
	*debian.Host
	container *nspawn.Container
	certs     []testnet.Certificate
}

// newTestHost starts OpenBao and the Keylime servers, enrols the host, and provisions its
// container. It does not boot the container.
func newTestHost(ctx context.Context, t *testing.T) *testHost {
	t.Helper()
	return newTestHostFromArchive(ctx, t, "")
}

// newTestHostFromArchive is like newTestHost, but uses the given root file system archive; see
// nspawn.Container.
func newTestHostFromArchive(ctx context.Context, t *testing.T, archive string) *testHost {
	t.Helper()
	runtime.LockOSThread() // the container is killed when this thread exits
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

// provision unpacks archive into a new container, installs the packages, and writes the operator's
// configuration.
func (h *testHost) provision(archive string) {
	h.T.Helper()
	tools := h.Env.Network.Tools
	auth := h.Env.Auth
	fakeAgent, err := tools.Program("fake-keylime-agent")
	must.OK(h.T, err)
	h.container = &nspawn.Container{
		Archive: archive, ShareNetwork: true, ReadOnlyBinds: []string{fakeAgent + ":/usr/bin/keylime_agent"},
		WritableBinds: []string{nspawn.TPMBind(auth.TPM)},
	}
	h.Machine = h.container
	must.OK(h.T, h.container.Unpack(h.Context, tools.Module))
	h.certs[0].Service = nil // the agent finds the systemd unit by itself
	h.writeKeylimeConfig("")
	must.OK(h.T, h.container.RootFS().Provision(h.Context, tools, auth))
}

// reinstall replaces the container with one from archive. The host keeps its TPM but loses its login
// key. Turning the key off and on again makes OpenBao record the new one at the next login.
func (h *testHost) reinstall(archive string) {
	h.T.Helper()
	must.OK(h.T, h.container.Remove())
	admin, err := h.Env.Network.Bao.AdminClient(h.Context)
	must.OK(h.T, err)
	loginKey := "auth/tpm/host/" + h.Env.Auth.Name + "/login-key"
	_, err = admin.Logical().DeleteWithContext(h.Context, loginKey)
	must.OK(h.T, err)
	_, err = admin.Logical().WriteWithContext(h.Context, loginKey+"/default", nil)
	must.OK(h.T, err)
	h.provision(archive)
}

// writeKeylimeConfig writes an agent.toml that consists of prefix and the configuration for
// h.certs.
func (h *testHost) writeKeylimeConfig(prefix string) {
	h.T.Helper()
	h.writeAgentConfig(prefix + h.Env.Auth.AgentTOML(h.certs))
}

// writeAgentConfig writes text to agent.toml, replacing the TPM's path with its path inside the
// container.
func (h *testHost) writeAgentConfig(text string) {
	h.T.Helper()
	text = strings.ReplaceAll(text, h.Env.Auth.TPM.Device(), nspawn.TPMDevice(h.Env.Auth.TPM))
	must.OK(h.T, h.container.RootFS().WriteFile(testnet.AgentConfig, text))
}

// powerCycle kills the container, resets the TPM, and boots the container. It returns when the boot
// has finished.
func (h *testHost) powerCycle() {
	h.T.Helper()
	must.OK(h.T, h.container.PowerOff())
	must.OK(h.T, h.Env.Auth.TPM.Reboot())
	must.OK(h.T, h.container.Boot(h.Context))
}
