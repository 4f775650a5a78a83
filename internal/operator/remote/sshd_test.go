// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/testutil/must"
)

// sshd is a machine that ssh reaches: a server of its own on the loopback, whose sessions
// find programs in a folder of the test first.
type sshd struct {
	dir  string // of programs
	keys string
	host *fleet.Host
}

func startRemote(t *testing.T) *sshd {
	t.Helper()
	r := &sshd{dir: t.TempDir(), keys: t.TempDir()}
	for _, name := range []string{"server", "operator"} {
		must.OK(t, exec.Command("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", filepath.Join(r.keys, name)).Run())
	}
	port := freePort(t)
	r.host = &fleet.Host{Name: "web3", SSH: fleet.Target{User: "root", Host: "127.0.0.1", Port: port}}
	r.write(t, "sshd_config", fmt.Sprintf("ListenAddress 127.0.0.1:%d\nHostKey %[2]s/server\nAuthorizedKeysFile %[2]s/operator.pub\n"+
		"StrictModes no\nUsePAM no\nAcceptEnv BAO_* VAULT_*\nPidFile none\nPermitRootLogin prohibit-password\nSetEnv PATH=%[3]s:/usr/bin:/bin\n", port, r.keys, r.dir))
	must.OK(t, os.MkdirAll("/run/sshd", 0o755)) // as the unit does
	server := exec.Command("/usr/sbin/sshd", "-D", "-e", "-f", filepath.Join(r.keys, "sshd_config"))
	server.Stderr = t.Output()
	must.OK(t, server.Start())
	t.Cleanup(func() { _ = server.Process.Kill(); _ = server.Wait() })
	await(t, func() bool {
		connection, err := net.Dial("tcp", fmt.Sprintf("127.0.0.1:%d", port))
		if err == nil {
			_ = connection.Close()
		}
		return err == nil
	})
	r.login(t)
	return r
}

// login gives the operator a key, and a known_hosts that does not know the machine yet.
func (r *sshd) login(t *testing.T) {
	t.Helper()
	r.write(t, "known_hosts", "")
	r.write(t, "ssh_config", fmt.Sprintf("IdentityFile %[1]s/operator\nIdentitiesOnly yes\nUserKnownHostsFile %[1]s/known_hosts\nGlobalKnownHostsFile none\n", r.keys))
	own := t.TempDir() // ssh takes its files from the user's home, whatever HOME says
	must.OK(t, os.WriteFile(filepath.Join(own, "ssh"), fmt.Appendf(nil, "#!/bin/sh\nexec /usr/bin/ssh -F %s/ssh_config \"$@\"\n", r.keys), 0o755))
	t.Setenv("PATH", own+":"+os.Getenv("PATH"))
}

func (r *sshd) known(t *testing.T) {
	t.Helper()
	key, err := os.ReadFile(filepath.Join(r.keys, "server.pub"))
	must.OK(t, err)
	r.write(t, "known_hosts", fmt.Sprintf("[127.0.0.1]:%d %s", r.host.SSH.Port, key))
}

func (r *sshd) write(t *testing.T, name, text string) {
	t.Helper()
	must.OK(t, os.WriteFile(filepath.Join(r.keys, name), []byte(text), 0o600))
}

// program is a script that the machine has.
func (r *sshd) program(t *testing.T, name, script string) {
	t.Helper()
	must.OK(t, os.WriteFile(filepath.Join(r.dir, name), []byte("#!/bin/sh\n"+script), 0o755))
}

func freePort(t *testing.T) int {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must.OK(t, err)
	defer func() { _ = listener.Close() }()
	return listener.Addr().(*net.TCPAddr).Port
}

func await(t *testing.T, done func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !done(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("waited a minute")
		}
	}
}
