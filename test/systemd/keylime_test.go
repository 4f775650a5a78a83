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

// The units, as Keylime names them.
const (
	verifierUnit  = "keylime_verifier.service"
	registrarUnit = "keylime_registrar.service"
	agentUnit     = "keylime_agent.service"
)

// installKeylime lays down inside what Keylime's packages would: user, folders,
// programs, main files and units.
func installKeylime(venv string) error {
	if err := debian.Root("/").LayKeylime(venv); err != nil {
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

// fakeRegistrarPort is where the stand-in for the agent is told that its registrar is. Most
// tests start no registrar, and an agent is not stopped while its registrar is away.
const fakeRegistrarPort = 18890

// startFakeRegistrar listens there as long as the tests run.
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
