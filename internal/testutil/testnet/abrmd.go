// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"context"
	_ "embed"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"time"

	"github.com/google/go-tpm/tpm2"
	"golang.org/x/sys/unix"
)

const (
	busConfigFile = "/run/tabrmd/bus.conf"
	busAddress    = "unix:path=/run/tabrmd/bus"
	abrmdLog      = "/var/log/tpm2-abrmd.log"
	abrmdTCTI     = "tabrmd:bus_type=system"
	busEnv        = "DBUS_SYSTEM_BUS_ADDRESS=" + busAddress
)

// busConfig configures a D-Bus daemon for tpm2-abrmd that every user on the host may use.
const busConfig = `<busconfig>
  <listen>` + busAddress + `</listen>
  <auth>EXTERNAL</auth>
  <policy context="default">
    <allow user="*"/> <allow own="*"/> <allow send_destination="*"/> <allow receive_sender="*"/>
  </policy>
</busconfig>
`

//go:embed testdata/tpm_relay.py
var relayScript string

// A resourceManager is tpm2-abrmd in front of a host's TPM. It does the job of the kernel's
// /dev/tpmrm0: several programs can use the TPM at once.
type resourceManager struct {
	host     *Host
	daemon   *Process
	python   string            // path of the interpreter that runs relayScript
	listener *net.UnixListener // accepts raw TPM commands from omen-agent
}

// TPMDevice returns the value for [tpm] device in the host's agent.toml.
func (h *Host) TPMDevice() string {
	if h.resourceManager != nil {
		return "unix:" + h.resourceManager.listener.Addr().String()
	}
	return h.TPM.Device()
}

// shareTPM starts a resource manager on the host. If the host already has an agent.toml,
// shareTPM points it at the resource manager.
func (h *Host) shareTPM(ctx context.Context, tools Tools) error {
	if err := h.startBus(ctx); err != nil {
		return err
	}
	socket := filepath.Join(filepath.Dir(h.TPM.Socket()), "rm")
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Net: "unix", Name: socket})
	if err != nil {
		return err
	}
	h.resourceManager = &resourceManager{host: h, python: filepath.Join(tools.Venv, "bin", "python"), listener: listener}
	if err := h.resourceManager.start(ctx); err != nil {
		return err
	}
	go h.resourceManager.serve()

	if !h.Exists(AgentConfig) {
		return nil
	}
	config, err := h.ReadFile(AgentConfig)
	if err != nil {
		return err
	}
	updated := strings.ReplaceAll(string(config), h.TPM.Device(), h.TPMDevice())
	return h.WriteFile(AgentConfig, []byte(updated), 0o644)
}

func (h *Host) startBus(ctx context.Context) error {
	if err := h.WriteFile(busConfigFile, []byte(busConfig), 0o644); err != nil {
		return err
	}
	bus, err := h.Start(abrmdLog, "dbus-daemon", "--nofork", "--config-file="+busConfigFile)
	if err != nil {
		return err
	}
	return bus.WaitUntil(ctx, func(ctx context.Context) error {
		_, err := h.MustRun(ctx, "dbus-send", "--bus="+busAddress, "--print-reply", "--dest=org.freedesktop.DBus", "/", "org.freedesktop.DBus.GetId")
		return err
	})
}

// start starts tpm2-abrmd and waits until it can forward a command to the TPM.
func (m *resourceManager) start(ctx context.Context) error {
	daemon, err := m.host.StartWithEnv([]string{busEnv}, abrmdLog, "tpm2-abrmd", "--allow-root", "--tcti=swtpm:path="+m.host.TPM.Socket())
	if err != nil {
		return err
	}
	m.daemon = daemon
	return daemon.WaitUntil(ctx, func(ctx context.Context) error {
		_, err := m.host.MustRun(ctx, "env", busEnv, "tpm2_getrandom", "--tcti="+abrmdTCTI, "--hex", "1")
		return err
	})
}

// rebootTPM reboots the TPM. It also restarts tpm2-abrmd, whose saved contexts become invalid.
// Unless the reboot is orderly, the TPM loses power without a shutdown.
func (m *resourceManager) rebootTPM(ctx context.Context, orderly bool) error {
	if err := m.daemon.Stop(5 * time.Second); err != nil {
		return err
	}
	if orderly {
		if _, err := (tpm2.Shutdown{ShutdownType: tpm2.TPMSUClear}).Execute(m.host.TPM); err != nil {
			return fmt.Errorf("%s: shut the TPM down: %w", m.host.Name, err)
		}
	}
	if err := m.host.TPM.Reboot(); err != nil {
		return fmt.Errorf("%s: %w", m.host.Name, err)
	}
	return m.start(ctx)
}

// serve accepts connections until the listener is closed.
func (m *resourceManager) serve() {
	for {
		conn, err := m.listener.AcceptUnix()
		if err != nil {
			return
		}
		// The client sees a failure as a closed connection. The reason is logged to abrmdLog.
		go func() { _ = m.relay(conn) }()
	}
}

// relay connects conn to tpm2-abrmd. omen-agent does not speak D-Bus, so relayScript forwards its
// commands.
func (m *resourceManager) relay(conn *net.UnixConn) error {
	defer func() { _ = conn.Close() }()
	// Pass the socket as an *os.File, so that Run returns as soon as the script exits. With any
	// other reader, Run would wait for its copying goroutine.
	socket, err := conn.File()
	if err != nil {
		return err
	}
	defer func() { _ = socket.Close() }()
	if err := unix.SetNonblock(int(socket.Fd()), false); err != nil {
		return err
	}
	log, err := m.host.open(abrmdLog, unix.O_WRONLY|unix.O_APPEND, 0)
	if err != nil {
		return err
	}
	defer func() { _ = log.Close() }()
	cmd := m.host.Command(context.Background(), m.python, "-I", "-S", "-c", relayScript, abrmdTCTI)
	cmd.Env = append(cmd.Env, busEnv)
	cmd.Stdin = socket
	cmd.Stdout = socket
	cmd.Stderr = log
	return cmd.Run()
}
