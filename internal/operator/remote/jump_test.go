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

// behindJumpHost makes the machine its own jump host.
func (r *sshd) behindJumpHost(t *testing.T) {
	t.Helper()
	r.configure(t, fmt.Sprintf("Host behind\nProxyJump jump\nHost behind jump\nHostName 127.0.0.1\nPort %d\n", r.host.SSH.Port))
	r.host.SSH.Host = "behind"
}

// Input and output of a command pass a jump host.
func TestJumpHost(t *testing.T) {
	r := startRemote(t)
	r.known(t)
	r.behindJumpHost(t)
	if said, err := machineOf(r.host).run(t.Context(), strings.NewReader("a package"), []string{"cat"}); err != nil || string(said) != "a package" {
		t.Errorf("%q, %v", said, err)
	}
}

// The ssh to an unknown jump host does not ask on the operator's terminal. The test runs itself
// on a terminal, where a question would add the host key to known_hosts.
func TestNoQuestionOnTerminal(t *testing.T) {
	const inside = "OMEN_TEST_ON_TERMINAL"
	if os.Getenv(inside) != "" {
		_, err := machineOf(&fleet.Host{SSH: fleet.Target{User: "root", Host: "behind"}}).run(t.Context(), nil, []string{"true"})
		wants(t, err, "Host key verification failed", "check the host key")
		return
	}
	r := startRemote(t)
	r.behindJumpHost(t)
	self := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	self.Env, self.Stdin = append(os.Environ(), inside+"=1", "DISPLAY=", "SSH_ASKPASS_REQUIRE="), terminal(t)
	self.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	said, err := self.CombinedOutput()
	if known, _ := os.ReadFile(r.keys + "/known_hosts"); err != nil || len(known) > 0 {
		t.Errorf("%v, known hosts %q\n%s", err, known, said)
	}
}

// terminal returns a terminal with a person who answers "yes" to the first question.
func terminal(t *testing.T) *os.File {
	t.Helper()
	keys, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	must.OK(t, err)
	t.Cleanup(func() { _ = keys.Close() })
	must.OK(t, unix.IoctlSetPointerInt(int(keys.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetInt(int(keys.Fd()), unix.TIOCGPTN)
	must.OK(t, err)
	tty, err := os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	must.OK(t, err)
	t.Cleanup(func() { _ = tty.Close() })
	go func() {
		if _, err := bufio.NewReader(keys).ReadString('?'); err == nil {
			_, _ = keys.WriteString("yes\n")
		}
	}()
	return tty
}
