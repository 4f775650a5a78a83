// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"bytes"
	"fmt"
	"net"
	"os"
	"os/exec"

	"funlab.casa/omen/internal/testutil/debian"
)

// The names of Keylime's units.
const (
	verifierUnit  = "keylime_verifier.service"
	registrarUnit = "keylime_registrar.service"
	agentUnit     = "keylime_agent.service"
)

// installKeylime creates the user, directories, programs, configuration files and units that
// Keylime's packages would install. It also creates the symlinks for helperPrograms.
func installKeylime(venv string) error {
	if err := debian.Root("/").InstallKeylime(venv); err != nil {
		return err
	}
	for name := range helperPrograms {
		if err := os.Symlink(testBinary, helperPath(name)); err != nil {
			return err
		}
	}
	text, err := os.ReadFile(keylimeAgentConfig)
	if err != nil {
		return err
	}
	text = bytes.Replace(text, []byte("\nregistrar_port = 8890\n"), []byte(fmt.Sprintf("\nregistrar_port = %d\n", fakeRegistrarPort)), 1)
	if err := os.WriteFile(keylimeAgentConfig, text, 0o644); err != nil {
		return err
	}
	for _, command := range [][]string{
		{"systemd-sysusers"}, {"systemd-tmpfiles", "--create", "keylime.conf"}, {"systemctl", "daemon-reload"},
	} {
		if output, err := exec.Command(command[0], command[1:]...).CombinedOutput(); err != nil {
			return fmt.Errorf("%v: %w: %s", command, err, output)
		}
	}
	return nil
}

const keylimeAgentConfig = "/etc/keylime/agent.conf"

// fakeRegistrarPort is the registrar port in the fake Keylime agent's configuration. Something must
// listen there, because the installer does not stop a Keylime agent whose registrar is unreachable.
// Most tests start no real registrar.
const fakeRegistrarPort = 18890

// startFakeRegistrar accepts and closes connections on fakeRegistrarPort until the process exits.
func startFakeRegistrar() error {
	listener, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", fakeRegistrarPort))
	if err != nil {
		return err
	}
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			conn.Close()
		}
	}()
	return nil
}
