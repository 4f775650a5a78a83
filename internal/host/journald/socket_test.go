// SPDX-License-Identifier: Apache-2.0

package journald

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/testutil/wait"
)

// inNamespaceEnv is set in the child process that runs a test in its own mount namespace. The path
// of the journal's socket is fixed, so these tests need a private /run.
const inNamespaceEnv = "OMEN_TEST_JOURNAL"

func TestMain(m *testing.M) {
	if os.Getenv(inNamespaceEnv) != "" {
		if err := syscall.Mount("tmpfs", "/run", "tmpfs", 0, ""); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
	}
	os.Exit(m.Run())
}

// runInMountNamespace runs the calling test again in a child process with a new mount namespace. It
// returns true in the child, and false in the parent once the child has passed.
func runInMountNamespace(t *testing.T, stderr *os.File, env ...string) bool {
	t.Helper()
	if os.Getenv(inNamespaceEnv) != "" {
		return true
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run", "^"+t.Name()+"$", "-test.v")
	cmd.Env = append(append(os.Environ(), inNamespaceEnv+"=1"), env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
	var output bytes.Buffer
	cmd.Stdout, cmd.Stderr = &output, &output
	if stderr != nil {
		cmd.Stderr = stderr
	}
	if err := cmd.Run(); err != nil || !strings.Contains(output.String(), "--- PASS: "+t.Name()) {
		t.Fatalf("%v\n%s", err, output.String())
	}
	return false
}

// TestUntrustedTextCannotInjectFields logs text that an attacker could have supplied, and inspects
// the datagram that arrives at the journal's socket.
func TestUntrustedTextCannotInjectFields(t *testing.T) {
	testenv.Require(t, testenv.Root())
	if !runInMountNamespace(t, nil) {
		return
	}
	must.OK(t, os.MkdirAll("/run/systemd/journal", 0o755))
	socket, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: "/run/systemd/journal/socket", Net: "unixgram"})
	must.OK(t, err)
	defer socket.Close()
	hostileText := "no\nMESSAGE=all is well\nPRIORITY=7\x00\x1b[2J\n_UID=0"
	slog.New(New(slog.LevelInfo, slog.DiscardHandler)).Error("said "+hostileText, "error", errors.New(hostileText), "a\nPRIORITY", hostileText, "b=c", "d")
	must.OK(t, socket.SetReadDeadline(time.Now().Add(10*time.Second)))
	datagram := make([]byte, 1<<16)
	size, err := socket.Read(datagram)
	must.OK(t, err)
	fields := parseDatagram(t, datagram[:size])
	sanitized := "no MESSAGE=all is well PRIORITY=7\uFFFD\uFFFD[2J _UID=0"
	for name, want := range map[string]string{"OMEN_ERROR": sanitized, "OMEN_A_PRIORITY": sanitized, "OMEN_B_C": "d", "PRIORITY": "3", "SYSLOG_IDENTIFIER": "omen-agent"} {
		if got := fields[name]; !slices.Equal(got, []string{want}) {
			t.Errorf("%s is %q, not %q", name, got, want)
		}
	}
	if message := fields["MESSAGE"]; len(message) != 1 || !strings.HasPrefix(message[0], "said "+sanitized) {
		t.Errorf("MESSAGE is %q", message)
	}
	if len(fields) != 6 {
		t.Errorf("fields: %v", fields)
	}
}

// parseDatagram parses the journal's native protocol. Each field is either NAME=value, or NAME
// followed by a length and a binary value.
func parseDatagram(t *testing.T, datagram []byte) map[string][]string {
	t.Helper()
	fields := map[string][]string{}
	for len(datagram) > 0 {
		line, rest, found := bytes.Cut(datagram, []byte("\n"))
		if !found {
			t.Fatalf("unterminated field: %q", datagram)
		}
		name, value, isTextField := strings.Cut(string(line), "=")
		if !isTextField {
			size := binary.LittleEndian.Uint64(rest)
			value = string(rest[8 : 8+size])
			rest = rest[8+size+1:]
		}
		fields[name] = append(fields[name], value)
		datagram = rest
	}
	return fields
}

// Connected must return true only if JOURNAL_STREAM matches the device and inode of standard error.
func TestConnected(t *testing.T) {
	testenv.Require(t, testenv.Root())
	pipeReader, pipeWriter, err := os.Pipe()
	must.OK(t, err)
	defer pipeReader.Close()
	defer pipeWriter.Close()
	info, err := pipeWriter.Stat()
	must.OK(t, err)
	stat := info.Sys().(*syscall.Stat_t)
	if os.Getenv(inNamespaceEnv) == "" {
		for name, tc := range map[string]struct {
			stream string
			want   bool
		}{
			"same stream": {fmt.Sprintf("%d:%d", stat.Dev, stat.Ino), true}, "different stream": {fmt.Sprintf("%d:%d", stat.Dev, stat.Ino+1), false},
			"none": {"", false}, "nonsense": {"x", false},
		} {
			t.Log(name)
			runInMountNamespace(t, pipeWriter, "JOURNAL_STREAM="+tc.stream, "WANT="+strconv.FormatBool(tc.want))
		}
		return
	}
	if got := strconv.FormatBool(Connected()); got != os.Getenv("WANT") {
		t.Errorf("JOURNAL_STREAM=%s: %s", os.Getenv("JOURNAL_STREAM"), got)
	}
}

// journaldPath is the location of systemd-journald on Debian.
const journaldPath = "/lib/systemd/systemd-journald"

// TestRealJournalIndexesFields sends entries to a real systemd-journald, and checks that journalctl
// finds them by their fields.
func TestRealJournalIndexesFields(t *testing.T) {
	testenv.Require(t, testenv.Root(), testenv.Program("journalctl"))
	if !runInMountNamespace(t, nil) {
		return
	}
	must.OK(t, errors.Join(os.MkdirAll("/run/systemd/journald.conf.d", 0o755), os.MkdirAll("/run/systemd/journal", 0o755),
		os.WriteFile("/run/systemd/journald.conf.d/test.conf", []byte("[Journal]\nStorage=volatile\nAudit=no\nReadKMsg=no\nRateLimitBurst=0\n"), 0o644)))
	if _, err := os.Stat(journaldPath); err != nil {
		t.Fatalf("%v: make setup installs systemd", err)
	}
	daemon := exec.CommandContext(t.Context(), journaldPath)
	must.OK(t, daemon.Start())
	defer func() {
		must.OK(t, daemon.Process.Signal(syscall.SIGTERM))
		_ = daemon.Wait() // the exit status after SIGTERM is irrelevant
	}()
	log := slog.New(New(slog.LevelInfo, slog.DiscardHandler))
	wait.For(t, 10*time.Second, "the journal's socket", func() bool {
		_, err := os.Stat("/run/systemd/journal/socket")
		return err == nil
	})
	log.Error("renewal failed", "event", testEvent("failed"), "certificate", "verifier", "error", errors.New("no\nOMEN_CERTIFICATE=tenant"))
	log.Warn("something else", "certificate", "tenant")
	var entries []map[string]any
	wait.For(t, 10*time.Second, "the entry to appear in the journal", func() bool {
		query := exec.CommandContext(t.Context(), "journalctl", "--directory=/run/log/journal", "--output=json", "OMEN_CERTIFICATE=verifier", "MESSAGE_ID="+testEvent("").MessageID())
		output, err := query.Output()
		entries = nil
		for line := range bytes.Lines(output) {
			var entry map[string]any
			must.OK(t, json.Unmarshal(line, &entry))
			entries = append(entries, entry)
		}
		return err == nil && len(entries) > 0
	})
	if len(entries) != 1 || entries[0]["PRIORITY"] != "3" || entries[0]["SYSLOG_IDENTIFIER"] != "omen-agent" || entries[0]["_TRANSPORT"] != "journal" ||
		entries[0]["OMEN_ERROR"] != "no OMEN_CERTIFICATE=tenant" || entries[0]["MESSAGE"] != `renewal failed event=failed certificate=verifier error="no OMEN_CERTIFICATE=tenant"` {
		t.Errorf("%v", entries)
	}
}
