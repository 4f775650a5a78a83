// SPDX-License-Identifier: Apache-2.0

package autounseal

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/testenv"
)

// createCgroupTree creates a v2 cgroup below the test's own cgroup. It returns the new cgroup's
// directory, and a [Machine.Root] in which that directory appears as /sys/fs/cgroup.
func createCgroupTree(t *testing.T) (top, root string) {
	t.Helper()
	mount, version2 := unitOwner{}.hierarchy()
	if !version2 {
		t.Fatal("this test needs a mounted cgroup2 file system, and root")
	}
	selfCgroup, err := os.ReadFile("/proc/self/cgroup")
	must.OK(t, err)
	_, path, _ := strings.Cut("\n"+string(selfCgroup), "\n0::")
	path, _, _ = strings.Cut(path, "\n")
	top, err = os.MkdirTemp(filepath.Join(mount, path), "omen-test-")
	must.OK(t, err)
	t.Cleanup(func() {
		cgroups, err := subtree(top)
		must.OK(t, err)
		for _, cgroup := range slices.Backward(cgroups) {
			must.OK(t, syscall.Rmdir(cgroup))
		}
	})
	root = t.TempDir()
	must.OK(t, os.MkdirAll(filepath.Join(root, filepath.Dir(cgroupMount)), 0o755))
	must.OK(t, os.Symlink(top, filepath.Join(root, cgroupMount)))
	return top, root
}

// listenInCgroup starts a copy of the test binary as a server in cgroup, and returns a connection
// that the server has accepted.
func listenInCgroup(t *testing.T, cgroup, listen, dial string) *net.TCPConn {
	t.Helper()
	must.OK(t, os.MkdirAll(cgroup, 0o755))
	dir, err := os.Open(cgroup)
	must.OK(t, err)
	defer dir.Close()
	server := exec.Command("/proc/self/exe", "-test.run=^TestOwnerCheckUsesListenerCgroup$")
	server.Env = append(os.Environ(), listenEnv+"="+listen)
	server.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(dir.Fd())}
	output, err := server.StdoutPipe()
	must.OK(t, err)
	must.OK(t, server.Start())
	t.Cleanup(func() { server.Wait() })
	port, err := bufio.NewReader(output).ReadString('\n')
	must.OK(t, err)
	conn, err := net.Dial("tcp", net.JoinHostPort(dial, strings.TrimSpace(port)))
	must.OK(t, err)
	t.Cleanup(func() { conn.Close() })
	_, err = conn.Read(make([]byte, 1))
	must.OK(t, err)
	return conn.(*net.TCPConn)
}

// listenEnv is the environment variable that makes the test binary serve one connection at the
// given address.
const listenEnv = "OMEN_TEST_LISTEN"

func serveOneConnection(t *testing.T, address string) {
	listener, err := net.Listen("tcp", address)
	must.OK(t, err)
	fmt.Println(listener.Addr().(*net.TCPAddr).Port)
	conn, err := listener.Accept()
	must.OK(t, err)
	conn.Write([]byte{0})
	io.Copy(io.Discard, conn)
}

// All listeners in this test run as root, so they differ only in their cgroups.
func TestOwnerCheckUsesListenerCgroup(t *testing.T) {
	testenv.Require(t, testenv.Root())
	if address := os.Getenv(listenEnv); address != "" {
		serveOneConnection(t, address)
		return
	}
	top, root := createCgroupTree(t)
	must.OK(t, os.MkdirAll(filepath.Join(top, "system.slice/openbao.service"), 0o755))
	for _, tc := range []struct {
		cgroup, listen, dial string
		wantOwned            bool
	}{
		{"system.slice/openbao.service", "127.0.0.1:0", "127.0.0.1", true},
		{"system.slice/openbao.service", "[::1]:0", "::1", true},
		{"system.slice/openbao.service", "[::ffff:127.0.0.1]:0", "127.0.0.1", true},
		{"system.slice/openbao.service/payload", "127.0.0.1:0", "127.0.0.1", true},
		{"secure.slice/secure-bao.slice/openbao.service", "127.0.0.1:0", "127.0.0.1", true},
		{"system.slice/keylime_verifier.service", "127.0.0.1:0", "127.0.0.1", false},
		{"system.slice/keylime_verifier.service", "[::1]:0", "::1", false},
		{"user.slice/user-1000.slice/user@1000.service/app.slice/openbao.service", "127.0.0.1:0", "127.0.0.1", false},
	} {
		err := unitOwner{root: root, unit: "openbao.service"}.verify(listenInCgroup(t, filepath.Join(top, tc.cgroup), tc.listen, tc.dial))
		rejected := errors.Is(err, errUnverifiedOwner) && strings.Contains(err.Error(), "does not belong to openbao.service")
		if tc.wantOwned && err != nil || !tc.wantOwned && !rejected {
			t.Errorf("listener at %s in %s: %v", tc.listen, tc.cgroup, err)
		}
	}
}

// fakeUnitCgroup creates a fake cgroup v1 hierarchy in which pid is the only process of
// openbao.service.
func fakeUnitCgroup(t *testing.T, root string, pid int) {
	t.Helper()
	cgroup := filepath.Join(root, cgroupMount, "systemd/system.slice/openbao.service")
	must.OK(t, os.MkdirAll(cgroup, 0o755))
	must.OK(t, os.WriteFile(filepath.Join(cgroup, "cgroup.procs"), fmt.Appendln(nil, pid), 0o644))
}

// startUnprivilegedProcess starts a process as UID 65534 and returns its PID.
func startUnprivilegedProcess(t *testing.T) int {
	t.Helper()
	process := exec.CommandContext(t.Context(), "sleep", "600")
	process.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	must.OK(t, process.Start())
	t.Cleanup(func() { process.Wait() })
	return process.Process.Pid
}

// In this test, the listener passes the owner check for the status request and the first share, and
// then stops belonging to the unit. Its certificate stays valid.
func TestOwnerIsVerifiedForEachShare(t *testing.T) {
	testenv.Require(t, testenv.Root())
	root := t.TempDir()
	fakeUnitCgroup(t, root, os.Getpid())
	otherPID := startUnprivilegedProcess(t)
	var received atomic.Int32
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPut {
			received.Add(1)
			fakeUnitCgroup(t, root, otherPID)
		}
		io.WriteString(w, `{"type": "shamir", "sealed": true, "t": 2}`)
	}))
	ca := testca.New(t, "listener")
	pair, err := tls.X509KeyPair(ca.Issue(t, testca.LeafOptions{Name: "bao", IPs: []string{"127.0.0.1"}, Usages: testca.ServerUsage()}))
	must.OK(t, err)
	server.TLS = &tls.Config{Certificates: []tls.Certificate{pair}}
	server.StartTLS()
	defer server.Close()

	l := listener{Address: server.Listener.Addr().String(), Name: "127.0.0.1", CA: string(ca.RootPEM), owner: unitOwner{root: root, unit: "openbao.service"}}
	s, err := l.fetchStatus(t.Context())
	must.OK(t, err)
	err = l.submitShares(t.Context(), s, parseShares(t, strings.Repeat("a1", 33), strings.Repeat("b2", 33)))
	if !errors.Is(err, errUnverifiedOwner) || received.Load() != 1 {
		t.Errorf("the listener received %d shares: %v", received.Load(), err)
	}
}

// If the queried connection does not exist, sock_diag returns the listening socket on that port
// instead.
func TestFindPeerRejectsListeningSocket(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must.OK(t, err)
	defer listener.Close()
	conn, err := net.Dial("tcp", listener.Addr().String())
	must.OK(t, err)
	defer conn.Close()
	accepted, err := listener.Accept()
	must.OK(t, err)
	_, err = findPeer(conn.(*net.TCPConn))
	must.OK(t, err)

	must.OK(t, accepted.(*net.TCPConn).SetLinger(0)) // close with RST, so that no socket remains
	must.OK(t, accepted.Close())
	conn.Read(make([]byte, 1))
	if peer, err := findPeer(conn.(*net.TCPConn)); !errors.Is(err, errRemotePeer) {
		t.Errorf("found %+v, %v", peer, err)
	}
}

func TestOnlyRootIsTrustedWithoutSystemd(t *testing.T) {
	unit := unitOwner{root: t.TempDir(), unit: "openbao.service"}
	if owns, err := unit.owns(peerSocket{uid: 0}); !owns {
		t.Errorf("without systemd, root's listener is refused: %v", err)
	}
	if owns, _ := unit.owns(peerSocket{uid: 65534}); owns {
		t.Error("without systemd, another user's listener is accepted")
	}
	must.OK(t, os.MkdirAll(filepath.Join(unit.root, cgroupMount, "systemd/system.slice"), 0o755))
	if owns, _ := unit.owns(peerSocket{uid: 0}); owns {
		t.Error("with systemd, root's listener is accepted although the unit does not run")
	}
}
