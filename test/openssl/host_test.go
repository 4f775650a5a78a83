// SPDX-License-Identifier: Apache-2.0

package openssl

import (
	"bufio"
	"context"
	"crypto/x509"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/issuer"
	"funlab.casa/omen/tpmsim"
)

// timeout limits each wait in these tests. It allows for a heavily loaded machine.
const timeout = time.Minute

// A testHost has a software TPM, a resource manager, and a TPM-resident key with a certificate.
type testHost struct {
	dir string   // contains key.pem, chain.pem and ca.pem
	env []string // environment for programs that use the TPM
	ca  *testCA
}

// newTestHost starts a TPM and calls prepare on it. It then creates a key and a certificate, and
// starts the D-Bus daemon and tpm2-abrmd, through which programs reach the TPM.
func newTestHost(t *testing.T, usage issuer.Usage, prepare func(*testing.T, *tpmsim.TPM)) *testHost {
	t.Helper()
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	prepare(t, sim)
	h := &testHost{dir: t.TempDir(), ca: newTestCA(t)}
	createKeyAndCertificate(t, sim, h, usage)
	address := startBus(t)
	h.env = []string{
		"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=" + h.dir, "DBUS_SESSION_BUS_ADDRESS=" + address,
		"TPM2OPENSSL_TCTI=tabrmd:bus_type=session",
	}
	broker := h.command(t, "tpm2-abrmd", "--allow-root", "--session", "--tcti=swtpm:path="+sim.Socket())
	startProcess(t, broker)
	wait.For(t, timeout, "tpm2-abrmd on its bus", func() bool {
		out, err := h.command(t, "dbus-send", "--session", "--print-reply", "--dest=org.freedesktop.DBus", "/org/freedesktop/DBus",
			"org.freedesktop.DBus.NameHasOwner", "string:com.intel.tss2.Tabrmd").Output()
		return err == nil && strings.Contains(string(out), "boolean true")
	})
	return h
}

// persistSRK persists the SRK at its standard handle, as on most real machines.
func persistSRK(t *testing.T, sim *tpmsim.TPM) {
	t.Helper()
	if _, err := sim.Persist(tpm2.TPMRHOwner, tpm.SRKHandle, tpm2.ECCSRKTemplate); err != nil {
		t.Fatal(err)
	}
}

// createKeyAndCertificate creates a TPM-resident key and a CSR as omen-agent does, and signs the
// CSR with the test CA. It writes the results to the host's directory.
func createKeyAndCertificate(t *testing.T, sim *tpmsim.TPM, h *testHost, usage issuer.Usage) {
	t.Helper()
	device, err := tpm.Open(t.Context(), tpm.Config{Device: sim.Device()})
	must.OK(t, err)
	storage, err := device.Storage(t.Context(), nil)
	must.OK(t, err)
	key, err := issuer.NewKey(t.Context(), issuer.ModeResident, storage)
	must.OK(t, err)
	request, err := key.CSR(issuer.Request{
		Name: "service", CommonName: "service.example", IP: []netip.Addr{netip.MustParseAddr("127.0.0.1")}, Usage: usage, TTL: time.Hour,
	})
	must.OK(t, err)
	keyPEM, err := key.PEM()
	must.OK(t, err)
	must.OK(t, storage.Close(t.Context()), device.Close())
	h.write(t, "key.pem", keyPEM.Reveal())
	h.write(t, "chain.pem", h.ca.sign(t, request, usage))
	h.write(t, "ca.pem", h.ca.pem())
}

func (h *testHost) write(t *testing.T, name string, text []byte) {
	t.Helper()
	must.OK(t, os.WriteFile(h.path(name), text, 0o600))
}

func (h *testHost) path(name string) string { return filepath.Join(h.dir, name) }

// command returns a command that runs with the host's environment. If the program is not installed,
// it fails the test with the packages to install.
func (h *testHost) command(t *testing.T, program string, args ...string) *exec.Cmd {
	t.Helper()
	path, err := exec.LookPath(program)
	if err != nil {
		t.Fatalf("%v: apt-get install --no-install-recommends tpm2-openssl tpm2-abrmd libtss2-tcti-tabrmd0 dbus-daemon dbus-bin openssl python3", err)
	}
	command := exec.CommandContext(context.WithoutCancel(t.Context()), path, args...)
	command.Env = h.env
	return command
}

// startBus starts a private D-Bus daemon for the duration of the test, and returns its address.
func startBus(t *testing.T) (address string) {
	t.Helper()
	h := &testHost{env: []string{"PATH=/usr/bin:/bin"}}
	// Use a short directory name, because the path of a Unix socket must be shorter than 108 bytes.
	dir, err := os.MkdirTemp("/tmp", "bus")
	must.OK(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	bus := h.command(t, "dbus-daemon", "--session", "--nofork", "--print-address=1", "--address=unix:path="+filepath.Join(dir, "bus"))
	out, err := bus.StdoutPipe()
	must.OK(t, err)
	startProcess(t, bus)
	address, err = bufio.NewReader(out).ReadString('\n')
	if err != nil {
		t.Fatalf("dbus-daemon: %v", err)
	}
	return strings.TrimSpace(address)
}

// startProcess starts command. When the test ends, it sends SIGTERM and waits for the process to
// exit.
func startProcess(t *testing.T, command *exec.Cmd) {
	t.Helper()
	log := new(tailBuffer)
	command.Stderr = log
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	command.WaitDelay = timeout
	must.OK(t, command.Start())
	t.Cleanup(func() {
		// The exit status after SIGTERM does not matter. The TPM is checked for leaked objects
		// later.
		_ = command.Process.Signal(syscall.SIGTERM)
		timer := time.AfterFunc(timeout, func() { _ = command.Process.Kill() })
		_ = command.Wait()
		timer.Stop()
		if t.Failed() {
			t.Logf("%s: %s", filepath.Base(command.Path), log)
		}
	})
}

// A tailBuffer keeps the last 8 KiB written to it.
type tailBuffer struct {
	mu   sync.Mutex
	text []byte
}

func (tb *tailBuffer) Write(b []byte) (int, error) {
	tb.mu.Lock()
	defer tb.mu.Unlock()
	tb.text = append(tb.text, b...)
	tb.text = tb.text[max(0, len(tb.text)-8<<10):]
	return len(b), nil
}

func (tb *tailBuffer) String() string {
	tb.mu.Lock()
	defer tb.mu.Unlock()
	return string(tb.text)
}

// startServer starts a program that prints "ACCEPT host:port" when it is listening, and returns
// that address.
func startServer(t *testing.T, command *exec.Cmd) (address string) {
	t.Helper()
	out, err := command.StdoutPipe()
	must.OK(t, err)
	in, err := command.StdinPipe() // s_server exits when its stdin is closed
	must.OK(t, err)
	startProcess(t, command)
	t.Cleanup(func() { in.Close() })
	lines := bufio.NewScanner(out)
	for lines.Scan() {
		if _, listenAddress, found := strings.Cut(lines.Text(), "ACCEPT "); found {
			go io.Copy(io.Discard, out)
			return listenAddress
		}
	}
	t.Fatalf("%s exited before it started listening: %v", filepath.Base(command.Path), lines.Err())
	return ""
}

// loopbackAddress returns address with its host replaced by 127.0.0.1.
func loopbackAddress(t *testing.T, address string) string {
	t.Helper()
	_, port, err := net.SplitHostPort(address)
	must.OK(t, err)
	return net.JoinHostPort("127.0.0.1", port)
}

func extKeyUsages(usage issuer.Usage) []x509.ExtKeyUsage {
	if usage == issuer.ClientAuth {
		return []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	}
	return []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
}
