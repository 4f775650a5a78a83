// SPDX-License-Identifier: Apache-2.0

package tpm_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"
	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/tpmsim"
)

// A responseScript lists a fake TPM's responses, one for each command on a connection. Each
// response is a list of chunks, which are sent in separate writes. An empty list sends nothing.
type responseScript [][][]byte

func (s responseScript) serve(connection io.ReadWriter) {
	command := make([]byte, 4096)
	for _, response := range s {
		if _, err := connection.Read(command); err != nil {
			return
		}
		for _, chunk := range response {
			if _, err := connection.Write(chunk); err != nil {
				return
			}
		}
	}
}

// serveScript serves the script on a unix socket and returns its device name. If release is not
// nil, the connection stays open until release is closed.
func serveScript(t *testing.T, s responseScript, release <-chan struct{}) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "link")
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "tpm")
	listener, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		connection, err := listener.Accept()
		if err != nil {
			return
		}
		s.serve(connection)
		if release != nil {
			<-release
		}
		_ = connection.Close()
	}()
	t.Cleanup(func() {
		_ = listener.Close()
		<-done
		_ = os.RemoveAll(dir)
	})
	return "unix:" + path
}

// newResponse returns a TPM response with the given code and body.
func newResponse(code uint32, body ...byte) []byte {
	r := binary.BigEndian.AppendUint16(nil, 0x8001)
	r = binary.BigEndian.AppendUint32(r, uint32(10+len(body)))
	return append(binary.BigEndian.AppendUint32(r, code), body...)
}

// clockResponse returns a TPM2_ReadClock response with resetCount 7. TPM.Properties sends
// TPM2_ReadClock after TPM2_GetCapability.
func clockResponse() []byte {
	body := make([]byte, 8+8+4+4+1)
	body[19] = 7
	return newResponse(0, body...)
}

func propertiesResponse() []byte {
	return newResponse(0, 0, 0, 0, 0, 6, 0, 0, 0, 0)
}

func responseChunks(chunks ...[]byte) [][]byte { return chunks }

func TestResponseFramingAndRetries(t *testing.T) {
	retry := responseChunks(newResponse(0x922))
	byteByByte := func(b []byte) (chunks [][]byte) {
		for i := range b {
			chunks = append(chunks, b[i:i+1])
		}
		return chunks
	}
	tests := []struct {
		name   string
		script responseScript
		want   string // substring of the error; "" for success
	}{
		{"at once", responseScript{responseChunks(propertiesResponse()), responseChunks(clockResponse())}, ""},
		{"byte by byte", responseScript{byteByByte(propertiesResponse()), byteByByte(clockResponse())}, ""},
		{"three times not now", responseScript{retry, retry, retry, responseChunks(propertiesResponse()), responseChunks(newResponse(0x908)), responseChunks(clockResponse())}, ""},
		{"an error", responseScript{responseChunks(newResponse(0x101))}, "read TPM properties"},
		{"hangs up", responseScript{responseChunks()}, "EOF"},
		{"hangs up in the middle", responseScript{responseChunks(propertiesResponse()[:12])}, "EOF"},
		{"claims too little", responseScript{responseChunks([]byte{0x80, 1, 0, 0, 0, 9, 0, 0, 0, 0})}, "says 9 bytes"},
		{"claims too much", responseScript{responseChunks([]byte{0x80, 1, 0, 0, 0x10, 1, 0, 0, 0, 0})}, "says 4097 bytes"},
		{"claims very much", responseScript{responseChunks([]byte{0x80, 1, 0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0})}, "says 4294967295 bytes"},
	}
	for _, tc := range tests {
		t.Run(tc.name, func(t *testing.T) {
			conn, err := tpm.Open(t.Context(), tpm.Config{Device: serveScript(t, tc.script, nil)})
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = conn.Close() }()
			got, err := conn.Properties(t.Context())
			switch {
			case tc.want == "" && (err != nil || got.ResetCount != 7):
				t.Errorf("properties %+v, error %v", got, err)
			case tc.want != "" && (err == nil || !strings.Contains(err.Error(), tc.want)):
				t.Errorf("error is %v, want %q in it", err, tc.want)
			case tc.want == "EOF" && !errors.Is(err, tpm.ErrNoResponse):
				t.Errorf("a TPM that went away is no TPM that does not answer: %v", err)
			}
		})
	}
}

func TestEndlessRetryReturnsErrBusy(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	s := make(responseScript, 100)
	for i := range s {
		s[i] = responseChunks(newResponse(0x922))
	}
	conn, err := tpm.Open(t.Context(), tpm.Config{Device: serveScript(t, s, nil)})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := conn.Properties(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("with a deadline: %v", err)
	}
	if _, err := conn.Properties(t.Context()); !errors.Is(err, tpm.ErrBusy) {
		t.Errorf("without one: %v", err)
	}
}

func TestConnectionIsUnusableAfterTimeout(t *testing.T) {
	release := make(chan struct{})
	defer close(release)
	conn, err := tpm.Open(t.Context(), tpm.Config{
		Device: serveScript(t, responseScript{responseChunks()}, release), Timeout: 50 * time.Millisecond,
	})
	if err != nil {
		t.Fatal(err)
	}
	// The first call times out, and the second fails immediately with the same error.
	for range 2 {
		_, err := conn.Properties(t.Context())
		if !errors.Is(err, tpm.ErrNoResponse) || !strings.Contains(err.Error(), "GetCapability did not finish within 50ms") {
			t.Errorf("error is %v", err)
		}
	}
	if err := conn.Close(); err != nil {
		t.Errorf("close after it: %v", err)
	}
}

func TestPendingCommandHonorsContextDeadline(t *testing.T) {
	release := make(chan struct{})
	defer close(release)
	conn, err := tpm.Open(t.Context(), tpm.Config{Device: serveScript(t, responseScript{responseChunks()}, release), Timeout: 200 * time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := conn.Properties(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("error is %v", err)
	}
}

func TestFrozenTPMReturnsErrNoAnswer(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	conn, _ := openTPM(t, sim, func(c *tpm.Config) { c.Timeout = 50 * time.Millisecond })
	if err := sim.Freeze(); err != nil {
		t.Fatal(err)
	}
	_, err := conn.Properties(t.Context())
	if !errors.Is(err, tpm.ErrNoResponse) {
		t.Errorf("error is %v", err)
	}
	if err := sim.Thaw(); err != nil {
		t.Fatal(err)
	}
}

func TestOpenLockedSocketReturnsErrBusy(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	conn, _ := openTPM(t, sim)
	config := tpm.Config{Device: sim.Device(), LockWait: 30 * time.Millisecond}
	if _, err := tpm.Open(t.Context(), config); !errors.Is(err, tpm.ErrBusy) {
		t.Errorf("a second program got in: %v", err)
	}
	if err := conn.Close(); err != nil {
		t.Fatal(err)
	}
	second, err := tpm.Open(t.Context(), config)
	if err != nil {
		t.Fatalf("after the first had closed: %v", err)
	}
	if err := second.Close(); err != nil {
		t.Error(err)
	}
}

func TestOpenMissingTPMReturnsErrAbsent(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	device := sim.Device()
	if err := sim.Stop(); err != nil {
		t.Fatal(err)
	}
	for _, device := range []string{device, "/dev/no-such-tpm", "tcp:127.0.0.1:1"} {
		if _, err := tpm.Open(t.Context(), tpm.Config{Device: device}); !errors.Is(err, tpm.ErrAbsent) {
			t.Errorf("%s: %v", device, err)
		}
	}
	if err := os.Remove(tcpLockPath("127.0.0.1:1")); err != nil {
		t.Error(err)
	}
}

func TestCommandFailsAfterClose(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	conn, _ := openTPM(t, sim)
	if err := conn.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Properties(t.Context()); err == nil {
		t.Error("a closed connection answers")
	}
}

func TestCheckDevice(t *testing.T) {
	for _, good := range []string{"/dev/tpmrm0", "/dev/tpm0", "unix:/run/tpm", "tcp:127.0.0.1:2321", "tcp:[::1]:2321"} {
		if err := tpm.CheckDevice(good); err != nil {
			t.Error(err)
		}
	}
	for _, bad := range []string{"", "tpmrm0", "/etc/passwd", "unix:relative", "tcp:nowhere", "mssim:host=1", "exec:/bin/sh"} {
		if err := tpm.CheckDevice(bad); err == nil {
			t.Errorf("%q was accepted", bad)
		}
		if _, err := tpm.Open(t.Context(), tpm.Config{Device: bad}); bad != "" && err == nil {
			t.Errorf("%q was opened", bad)
		}
	}
}

func TestOpenOverTCP(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	conn, _ := openRelayed(t, tpmsim.Start(t))
	if _, err := conn.Properties(t.Context()); err != nil {
		t.Error(err)
	}
}

// openRelayed opens sim through a TCP relay. The stop function closes the relay and returns all
// bytes that the TPM has sent.
func openRelayed(t *testing.T, sim *tpmsim.TPM) (conn *tpm.TPM, stop func() []byte) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	address := listener.Addr().String()
	var traffic bytes.Buffer
	done := make(chan struct{})
	go relay(t, listener, sim.Socket(), &traffic, done)
	if conn, err = tpm.Open(t.Context(), tpm.Config{Device: "tcp:" + address}); err != nil {
		t.Fatal(err)
	}
	stop = sync.OnceValue(func() []byte {
		if err := errors.Join(conn.Close(), listener.Close()); err != nil {
			t.Error(err)
		}
		<-done
		if err := os.Remove(tcpLockPath(address)); err != nil {
			t.Error(err)
		}
		return traffic.Bytes()
	})
	t.Cleanup(func() { stop() })
	return conn, stop
}

// relay forwards one TCP connection to a unix socket, and copies the responses to traffic.
func relay(t *testing.T, listener net.Listener, socket string, traffic io.Writer, done chan<- struct{}) {
	defer close(done)
	client, err := listener.Accept()
	if err != nil {
		t.Error(err)
		return
	}
	upstream, err := net.Dial("unix", socket)
	if err != nil {
		t.Error(err)
		return
	}
	responsesDone := make(chan struct{})
	go func() {
		defer close(responsesDone)
		_, _ = io.Copy(client, io.TeeReader(upstream, traffic))
	}()
	_, _ = io.Copy(upstream, client)
	_ = upstream.Close()
	_ = client.Close()
	<-responsesDone
}

// TestOpenDeviceNode uses a pseudo-terminal as a fake TPM device node. Like a real node, it is a
// character device whose reads block in the kernel without a deadline.
func TestOpenDeviceNode(t *testing.T) {
	release := make(chan struct{})
	defer close(release)
	for _, tc := range []struct {
		name   string
		script responseScript
		want   error
	}{
		{"answers", responseScript{responseChunks(propertiesResponse()), responseChunks(clockResponse())}, nil},
		{"is silent", responseScript{responseChunks(propertiesResponse()), responseChunks()}, tpm.ErrNoResponse},
	} {
		t.Run(tc.name, func(t *testing.T) {
			master, path := openRawPTY(t)
			go tc.script.serve(master)
			conn, err := tpm.Open(t.Context(), tpm.Config{Device: path, Timeout: 500 * time.Millisecond})
			if err != nil {
				t.Fatal(err)
			}
			if _, err := conn.Properties(t.Context()); !errors.Is(err, tc.want) {
				t.Errorf("error is %v", err)
			}
			if err := conn.Close(); err != nil {
				t.Error(err)
			}
		})
	}
}

// openRawPTY creates a pseudo-terminal in raw mode, and returns its master side and the path of its
// slave side.
func openRawPTY(t *testing.T) (*os.File, string) {
	t.Helper()
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = master.Close() })
	fd := int(master.Fd())
	if err = unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0); err != nil {
		t.Fatal(err)
	}
	number, err := unix.IoctlGetInt(fd, unix.TIOCGPTN)
	if err != nil {
		t.Fatal(err)
	}
	settings, err := unix.IoctlGetTermios(fd, unix.TCGETS)
	if err != nil {
		t.Fatal(err)
	}
	settings.Iflag = 0
	settings.Oflag = 0
	settings.Lflag = 0
	settings.Cc[unix.VMIN] = 1
	settings.Cc[unix.VTIME] = 0
	if err := unix.IoctlSetTermios(fd, unix.TCSETS, settings); err != nil {
		t.Fatal(err)
	}
	return master, fmt.Sprintf("/dev/pts/%d", number)
}

func TestResourceManagerCodesMatchTPMCodes(t *testing.T) {
	for name, tc := range map[string]struct {
		code uint32
		want tpm2.TPMRC
	}{
		"from the TPM":            {0x143, tpm2.TPMRCCommandCode},
		"from the kernel":         {0xB0143, tpm2.TPMRCCommandCode},
		"warning":                 {0xB0902, tpm2.TPMRCObjectMemory},
		"request to retry":        {0xB0922, tpm2.TPMRCFailure}, // the second response
		"different layer":         {0xC0143, 0xC0143},
		"layer without any error": {0xB0000, 0xB0000},
	} {
		t.Run(name, func(t *testing.T) {
			script := responseScript{{tpmsim.Refusal(tc.code)}, {tpmsim.Refusal(uint32(tpm2.TPMRCFailure))}}
			conn := must.Get(tpm.Open(t.Context(), tpm.Config{Device: serveScript(t, script, nil)}))(t)
			defer conn.Close()
			if _, err := conn.ReadPCRs(t.Context(), tpm2.TPMAlgSHA256, []int{7}); !errors.Is(err, tc.want) {
				t.Errorf("the error is %v, want %v", err, tc.want)
			}
		})
	}
}
