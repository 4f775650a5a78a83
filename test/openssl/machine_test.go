// SPDX-License-Identifier: Apache-2.0

package openssl

import (
	"bufio"
	"context"
	"crypto/x509"
	"errors"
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

	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/issuer"
	"funlab.casa/omen/tpmsim"
)

// timeout is for a busy machine.
const timeout = time.Minute

// testHost is a host with a TPM, a resource manager and a key that lives there.
type testHost struct {
	dir string   // key.pem, chain.pem, ca.pem
	env []string // of programs that use the TPM
	ca  *testCA
}

// newTestHost makes the key of a certificate in a TPM that prepare has made ready,
// has it certified, and starts what programs reach the TPM by.
func newTestHost(t *testing.T, usage issuer.Usage, prepare func(*testing.T, *tpmsim.TPM)) *testHost {
	t.Helper()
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

// persistSRK keeps the storage root where most machines have it.
func persistSRK(t *testing.T, sim *tpmsim.TPM) {
	t.Helper()
	if _, err := sim.Persist(tpm2.TPMRHOwner, tpm.SRKHandle, tpm2.ECCSRKTemplate); err != nil {
		t.Fatal(err)
	}
}

// createKeyAndCertificate goes the agent's way: a key in the TPM, its request, its certificate.
func createKeyAndCertificate(t *testing.T, sim *tpmsim.TPM, h *testHost, usage issuer.Usage) {
	t.Helper()
	device, err := tpm.Open(t.Context(), tpm.Config{Device: sim.Device()})
	if err != nil {
		t.Fatal(err)
	}
	storage, err := device.Storage(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	key, err := issuer.NewKey(t.Context(), issuer.ModeResident, storage)
	if err != nil {
		t.Fatal(err)
	}
	request, err := key.CSR(issuer.Request{
		Name: "service", CommonName: "service.example", IP: []netip.Addr{netip.MustParseAddr("127.0.0.1")}, Usage: usage, TTL: time.Hour,
	})
	if err != nil {
		t.Fatal(err)
	}
	keyPEM, err := key.PEM()
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(storage.Close(t.Context()), device.Close()); err != nil {
		t.Fatal(err)
	}
	h.write(t, "key.pem", keyPEM.Reveal())
	h.write(t, "chain.pem", h.ca.sign(t, request, usage))
	h.write(t, "ca.pem", h.ca.pem())
}

func (h *testHost) write(t *testing.T, name string, text []byte) {
	t.Helper()
	if err := os.WriteFile(h.path(name), text, 0o600); err != nil {
		t.Fatal(err)
	}
}

func (h *testHost) path(name string) string { return filepath.Join(h.dir, name) }

// command is a program of this machine; what is missing is said with its package.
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

// startBus gives the address of a message bus that lasts as long as the test.
func startBus(t *testing.T) (address string) {
	t.Helper()
	h := &testHost{env: []string{"PATH=/usr/bin:/bin"}}
	// A folder of a short name: the address of a socket has less than 108 bytes.
	dir, err := os.MkdirTemp("/tmp", "bus")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	bus := h.command(t, "dbus-daemon", "--session", "--nofork", "--print-address=1", "--address=unix:path="+filepath.Join(dir, "bus"))
	out, err := bus.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	startProcess(t, bus)
	address, err = bufio.NewReader(out).ReadString('\n')
	if err != nil {
		t.Fatalf("dbus-daemon: %v", err)
	}
	return strings.TrimSpace(address)
}

// startProcess runs a program until the end of the test, which asks it to end.
func startProcess(t *testing.T, command *exec.Cmd) {
	t.Helper()
	log := new(tailBuffer)
	command.Stderr = log
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	command.WaitDelay = timeout
	if err := command.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		// What it does with the signal is its own affair: the TPM is looked at later.
		_ = command.Process.Signal(syscall.SIGTERM)
		timer := time.AfterFunc(timeout, func() { _ = command.Process.Kill() })
		_ = command.Wait()
		timer.Stop()
		if t.Failed() {
			t.Logf("%s: %s", filepath.Base(command.Path), log)
		}
	})
}

// tailBuffer is the end of what a program says.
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

// startServer runs a program that says "ACCEPT host:port" when it listens.
func startServer(t *testing.T, command *exec.Cmd) (address string) {
	t.Helper()
	out, err := command.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	in, err := command.StdinPipe() // s_server ends with its input
	if err != nil {
		t.Fatal(err)
	}
	startProcess(t, command)
	t.Cleanup(func() { in.Close() })
	lines := bufio.NewScanner(out)
	for lines.Scan() {
		if _, listenAddress, found := strings.Cut(lines.Text(), "ACCEPT "); found {
			go io.Copy(io.Discard, out)
			return listenAddress
		}
	}
	t.Fatalf("%s ended before it listened: %v", filepath.Base(command.Path), lines.Err())
	return ""
}

// loopbackAddress makes an address of this machine out of what a server said.
func loopbackAddress(t *testing.T, address string) string {
	t.Helper()
	_, port, err := net.SplitHostPort(address)
	if err != nil {
		t.Fatal(err)
	}
	return net.JoinHostPort("127.0.0.1", port)
}

func extKeyUsages(usage issuer.Usage) []x509.ExtKeyUsage {
	if usage == issuer.ClientAuth {
		return []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	}
	return []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
}
