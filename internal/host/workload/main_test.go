// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"bufio"
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"log/slog"
	"math/big"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/svidclient"
	"funlab.casa/omen/internal/testutil/wait"
)

func TestMain(m *testing.M) {
	code, done := svidclient.RunIfRequested()
	if !done {
		code = m.Run()
	}
	os.Exit(code)
}

const trustDomain = "spiffe://funlab.casa"

// fakeSource provides the SVID that the server under test serves. It issues SVIDs from its own CA.
type fakeSource struct {
	t     *testing.T
	root  *x509.Certificate
	key   *ecdsa.PrivateKey
	mutex sync.Mutex
	svid  *SVID
	err   error
	calls int
	serial
}

type serial int64

func newFakeSource(t *testing.T) *fakeSource {
	t.Helper()
	s := &fakeSource{t: t, key: newKey(t)}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "book"}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, s.key.Public(), s.key)
	if err != nil {
		t.Fatal(err)
	}
	if s.root, err = x509.ParseCertificate(der); err != nil {
		t.Fatal(err)
	}
	s.renew(time.Hour)
	return s
}

func newKey(t *testing.T) *ecdsa.PrivateKey {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

// renew issues a new SVID with the given lifetime, makes it the current SVID, and returns its
// serial number.
func (s *fakeSource) renew(lifetime time.Duration) serial {
	s.t.Helper()
	key := newKey(s.t)
	s.serial++
	id, _ := url.Parse(trustDomain + "/web")
	template := &x509.Certificate{
		SerialNumber: big.NewInt(0x1000 + int64(s.serial)), NotBefore: time.Now().Add(-time.Minute), NotAfter: time.Now().Add(lifetime), URIs: []*url.URL{id},
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	der, certErr := x509.CreateCertificate(rand.Reader, template, s.root, key.Public(), s.key)
	keyDER, keyErr := x509.MarshalPKCS8PrivateKey(key)
	if err := errors.Join(certErr, keyErr); err != nil {
		s.t.Fatal(err)
	}
	svid := &SVID{
		ID: id.String(), TrustDomain: trustDomain, Chain: [][]byte{der}, Bundle: [][]byte{s.root.Raw}, NotAfter: template.NotAfter,
		Key: func() []byte { return bytes.Clone(keyDER) },
	}
	s.set(svid, nil)
	return 0x1000 + s.serial
}

func (s *fakeSource) set(svid *SVID, err error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.svid, s.err = svid, err
}

func (s *fakeSource) get() (*SVID, error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.calls++
	return s.svid, s.err
}

// callCount returns how often the server has called get.
func (s *fakeSource) callCount() int {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return s.calls
}

// testServer is a running Workload API endpoint.
type testServer struct {
	t      *testing.T
	socket string
	log    *syncBuffer
	stop   func()
}

// syncBuffer is a buffer that is safe for concurrent reads and writes.
type syncBuffer struct {
	mutex sync.Mutex
	buf   bytes.Buffer
}

func (b *syncBuffer) Write(p []byte) (int, error) {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	return b.buf.Write(p)
}

func (b *syncBuffer) String() string {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	return b.buf.String()
}

// startServer serves the SVID of source to the given users, and waits until the socket is
// listening.
func startServer(t *testing.T, source *fakeSource, users ...uint32) *testServer {
	t.Helper()
	srv := &testServer{t: t, socket: filepath.Join(newSocketDir(t), "workload.sock"), log: &syncBuffer{}}
	e := NewEndpoint(slog.New(slog.NewTextHandler(srv.log, nil)))
	e.Use(&Settings{Socket: srv.socket, SVID: source.get, Allowed: allowUsers(users...)})
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); e.Run(ctx) }()
	srv.stop = sync.OnceFunc(func() { cancel(); <-done })
	t.Cleanup(srv.stop)
	wait.For(t, waitTimeout, "the socket", func() bool { return strings.Contains(srv.log.String(), "workload API is listening") })
	return srv
}

func allowUsers(users ...uint32) func(uint32) bool {
	return func(uid uint32) bool {
		return slices.Contains(users, uid)
	}
}

// newSocketDir returns a root-owned directory on tmpfs that all users can traverse.
func newSocketDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("/dev/shm", "omen-workload-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	return dir
}

// waitTimeout bounds each wait for a condition in these tests.
const waitTimeout = 20 * time.Second

// clientCommand returns a command that runs the test binary as an svidclient in the given mode,
// with the given UID.
func (srv *testServer) clientCommand(ctx context.Context, uid uint32, mode string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "/proc/self/exe")
	cmd.Env = []string{svidclient.ModeEnv + "=" + mode, "SPIFFE_ENDPOINT_SOCKET=unix://" + srv.socket}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}, Pdeathsig: syscall.SIGKILL}
	return cmd
}

// runClient runs a client until it exits, and returns its standard output.
func (srv *testServer) runClient(uid uint32, mode string) string {
	srv.t.Helper()
	ctx, cancel := context.WithTimeout(srv.t.Context(), 20*time.Second)
	defer cancel()
	var stdout, stderr bytes.Buffer
	cmd := srv.clientCommand(ctx, uid, mode)
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	_ = cmd.Run() // the client prints its gRPC status to stdout
	srv.t.Logf("%s as %d: %s%s", mode, uid, stdout.String(), stderr.String())
	return stdout.String()
}

// A workloadProcess is a client process that watches for SVID updates.
type workloadProcess struct {
	t     *testing.T
	cmd   *exec.Cmd
	lines *bufio.Scanner
}

func (srv *testServer) startWatcher(uid uint32) *workloadProcess {
	srv.t.Helper()
	ctx, cancel := context.WithTimeout(srv.t.Context(), time.Minute) // bounds the wait for the client's output
	srv.t.Cleanup(cancel)
	cmd := srv.clientCommand(ctx, uid, svidclient.ModeWatch)
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		srv.t.Fatal(err)
	}
	srv.t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	return &workloadProcess{t: srv.t, cmd: cmd, lines: bufio.NewScanner(out)}
}

// wantSVID reads the client's next line of output, and checks that it reports the SVID with the
// given serial number.
func (w *workloadProcess) wantSVID(wantSerial serial) {
	w.t.Helper()
	if !w.lines.Scan() {
		w.t.Fatalf("the workload ended: %v", w.lines.Err())
	}
	if want := fmt.Sprintf("svid %s/web %x talked to %x", trustDomain, int64(wantSerial), int64(wantSerial)); w.lines.Text() != want {
		w.t.Errorf("%q, not %q", w.lines.Text(), want)
	}
}
