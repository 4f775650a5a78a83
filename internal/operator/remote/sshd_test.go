// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/testutil/wait"
)

// testSSHServer is an sshd on a loopback port. Its sessions have binDir at the front of PATH, so
// tests can install fake programs.
type testSSHServer struct {
	binDir    string // directory for fake programs
	configDir string
	tempDir   string // $TMPDIR of omen
	host      *fleet.Host
}

// startSSHServer starts an sshd. Each option is a line of sshd_config.
func startSSHServer(t *testing.T, options ...string) *testSSHServer {
	t.Helper()
	testenv.Require(t, testenv.Root(), testenv.Program("sshd"))
	s := &testSSHServer{binDir: t.TempDir(), configDir: t.TempDir()}
	for _, name := range []string{"server", "operator"} {
		must.OK(t, exec.Command("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", filepath.Join(s.configDir, name)).Run())
	}
	port := freePort(t)
	s.host = &fleet.Host{Name: "web3", SSH: fleet.SSHTarget{User: "root", Host: "127.0.0.1", Port: port}}
	s.writeConfigFile(t, "sshd_config", fmt.Sprintf("ListenAddress 127.0.0.1:%d\nHostKey %[2]s/server\nAuthorizedKeysFile %[2]s/operator.pub\n"+
		"StrictModes no\nUsePAM no\nAcceptEnv BAO_* VAULT_*\nPidFile none\nPermitRootLogin prohibit-password\nSetEnv PATH=%[3]s:/usr/bin:/bin\n", port, s.configDir, s.binDir)+strings.Join(options, "\n"))
	must.OK(t, os.MkdirAll("/run/sshd", 0o755)) // normally created by sshd's systemd unit
	sshd := exec.Command("/usr/sbin/sshd", "-D", "-E", s.configDir+"/log", "-f", filepath.Join(s.configDir, "sshd_config"))
	sshd.Stderr = t.Output()
	must.OK(t, sshd.Start())
	t.Cleanup(func() { _ = sshd.Process.Kill(); _ = sshd.Wait() })
	// A connection would prove nothing, because another test can take the port before sshd binds it.
	var portIsTaken bool
	wait.For(t, time.Minute, "sshd to listen", func() bool {
		log, _ := os.ReadFile(s.configDir + "/log") // sshd may not have created it yet
		portIsTaken = strings.Contains(string(log), "Address already in use")
		return portIsTaken || strings.Contains(string(log), "Server listening")
	})
	if portIsTaken {
		return startSSHServer(t, options...)
	}
	s.setUpClient(t)
	s.tempDir = must.Get(createPrivateDir())(t)
	t.Setenv("TMPDIR", s.tempDir)
	t.Cleanup(func() {
		for _, dir := range s.socketDirs(t) {
			(&connection{dir: dir}).close(t.Context())
		}
		_ = os.RemoveAll(s.tempDir)
	})
	return s
}

// setUpClient configures ssh with the operator's key and an empty known_hosts file.
func (s *testSSHServer) setUpClient(t *testing.T) {
	t.Helper()
	s.writeConfigFile(t, "known_hosts", "")
	s.writeConfigFile(t, "ssh_config", fmt.Sprintf("IdentityFile %[1]s/operator\nIdentitiesOnly yes\nKexAlgorithms curve25519-sha256\nUserKnownHostsFile %[1]s/known_hosts\nGlobalKnownHostsFile none\n", s.configDir))
	s.wrapSSH(t, "")
}

// wrapSSH makes ssh use the test's configuration and the given flags. That takes a wrapper, because ssh
// ignores $HOME.
func (s *testSSHServer) wrapSSH(t *testing.T, flags string) {
	t.Helper()
	const script = `#!/bin/sh
[ "$1 $2" != "-G -F" ] || sed -i 's|~/.ssh/config|%[1]s/ssh_config|' "$3"
exec /usr/bin/ssh -F %[1]s/ssh_config %[2]s "$@"
`
	wrapperDir := t.TempDir()
	must.OK(t, os.WriteFile(filepath.Join(wrapperDir, "ssh"), fmt.Appendf(nil, script, s.configDir, flags), 0o755))
	t.Setenv("PATH", wrapperDir+":"+os.Getenv("PATH"))
}

// forceCommand makes the server run a script instead of every command.
func (s *testSSHServer) forceCommand(t *testing.T, script string) {
	t.Helper()
	s.installScript(t, "forced", script)
	key := must.Get(os.ReadFile(s.configDir + "/operator.pub"))(t)
	s.writeConfigFile(t, "operator.pub", `command="exec forced" `+string(key))
}

func (s *testSSHServer) socketDirs(t *testing.T) []string {
	t.Helper()
	return must.Get(filepath.Glob(s.tempDir + "/omen-ssh-*"))(t)
}

func (s *testSSHServer) countInLog(t *testing.T, text string) int {
	t.Helper()
	return strings.Count(string(must.Get(os.ReadFile(s.configDir+"/log"))(t)), text)
}

func (s *testSSHServer) addToKnownHosts(t *testing.T) {
	t.Helper()
	key, err := os.ReadFile(filepath.Join(s.configDir, "server.pub"))
	must.OK(t, err)
	s.writeConfigFile(t, "known_hosts", fmt.Sprintf("[127.0.0.1]:%d %s", s.host.SSH.Port, key))
}

func (s *testSSHServer) writeConfigFile(t *testing.T, name, text string) {
	t.Helper()
	must.OK(t, os.WriteFile(filepath.Join(s.configDir, name), []byte(text), 0o600))
}

// installScript installs a shell script in the server's PATH.
func (s *testSSHServer) installScript(t *testing.T, name, script string) {
	t.Helper()
	must.OK(t, os.WriteFile(filepath.Join(s.binDir, name), []byte("#!/bin/sh\n"+script), 0o755))
}

func freePort(t *testing.T) int {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must.OK(t, err)
	defer func() { _ = listener.Close() }()
	return listener.Addr().(*net.TCPAddr).Port
}
