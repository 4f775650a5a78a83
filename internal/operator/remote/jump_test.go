// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/testutil/must"
)

// useAsJumpHost configures ssh to reach the server through itself as a jump host.
func (server *testSSHServer) useAsJumpHost(t *testing.T) {
	t.Helper()
	server.appendClientConfig(t, fmt.Sprintf("Host behind\nProxyJump jump\nHost behind jump\nHostName 127.0.0.1\nPort %d\n", server.host.SSH.Port))
	server.host.SSH.Host = "behind"
}

// TestRunThroughJumpHost checks that a command's input and output pass through a jump host.
func TestRunThroughJumpHost(t *testing.T) {
	server := startSSHServer(t)
	server.addToKnownHosts(t)
	server.useAsJumpHost(t)
	if output, err := newHostRunner(server.host).run(t.Context(), strings.NewReader("a package"), []string{"cat"}); err != nil || string(output) != "a package" {
		t.Errorf("%q, %v", output, err)
	}
}

// TestUnknownJumpHostOnTerminal runs a copy of the test binary with a controlling
// terminal that answers "yes". If ssh prompted, the jump host's key would be added to known_hosts.
func TestUnknownJumpHostOnTerminal(t *testing.T) {
	const childEnv = "OMEN_TEST_ON_TERMINAL"
	if os.Getenv(childEnv) != "" {
		_, err := newHostRunner(&fleet.Host{SSH: fleet.SSHTarget{User: "root", Host: "behind"}}).run(t.Context(), nil, []string{"true"})
		checkError(t, err, "Connection closed", "check that you can log in")
		return
	}
	server := startSSHServer(t)
	server.useAsJumpHost(t)
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), childEnv+"=1", "DISPLAY=", "SSH_ASKPASS_REQUIRE=")
	child.Stdin = openTerminalAnsweringYes(t)
	child.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	output, err := child.CombinedOutput()
	if knownHosts, _ := os.ReadFile(server.configDir + "/known_hosts"); err != nil || len(knownHosts) > 0 {
		t.Errorf("%v, known hosts %q\n%s", err, knownHosts, output)
	}
}

// openTerminalAnsweringYes returns a pseudo-terminal that answers "yes" to the first prompt.
func openTerminalAnsweringYes(t *testing.T) *os.File {
	t.Helper()
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	must.OK(t, err)
	t.Cleanup(func() { _ = master.Close() })
	must.OK(t, unix.IoctlSetPointerInt(int(master.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetInt(int(master.Fd()), unix.TIOCGPTN)
	must.OK(t, err)
	tty, err := os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	must.OK(t, err)
	t.Cleanup(func() { _ = tty.Close() })
	go func() {
		if _, err := bufio.NewReader(master).ReadString('?'); err == nil {
			_, _ = master.WriteString("yes\n")
		}
	}()
	return tty
}
