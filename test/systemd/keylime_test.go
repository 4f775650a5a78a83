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

// layKeylime lays down inside what Keylime's packages would: user, folders,
// programs, main files and units.
func layKeylime(venv string) error {
	if err := debian.Root("/").LayKeylime(venv); err != nil {
		return err
	}
	for name := range parts {
		if err := os.Symlink(program, part(name)); err != nil {
			return err
		}
	}
	text, err := os.ReadFile(agentFile)
	if err != nil {
		return err
	}
	text = bytes.Replace(text, []byte("\nregistrar_port = 8890\n"), []byte(fmt.Sprintf("\nregistrar_port = %d\n", plainPort)), 1)
	if err := os.WriteFile(agentFile, text, 0o644); err != nil {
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

const agentFile = "/etc/keylime/agent.conf"

// plainPort is where the stand-in for the agent is told that its registrar is. Most
// tests start no registrar, and an agent is not stopped while its registrar is away.
const plainPort = 18890

// playRegistrar listens there as long as the tests run.
func playRegistrar() error {
	listener, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", plainPort))
	if err != nil {
		return err
	}
	go func() {
		for {
			connection, err := listener.Accept()
			if err != nil {
				return
			}
			connection.Close()
		}
	}()
	return nil
}
