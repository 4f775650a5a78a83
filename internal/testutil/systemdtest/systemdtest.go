// SPDX-License-Identifier: Apache-2.0

// Package systemdtest is a fake systemd for quick tests of the decision to stop or restart a unit.
// It records requests and runs nothing. The long tests use the real systemd. Start with [Start].
package systemdtest

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/coreos/go-systemd/v22/dbus"
	godbus "github.com/godbus/dbus/v5"
)

// Properties holds the D-Bus properties of a unit, such as ActiveState.
type Properties map[string]any

// Systemd serves the part of systemd's D-Bus API that omen-agent uses.
type Systemd struct {
	mu          sync.Mutex
	units       map[string]Properties // keyed by escaped name
	failing     string
	drops       int
	calls       []string
	lastJob     uint32
	subscribers map[net.Conn]bool
	starters    map[string]func() // keyed by name
}

// Start mounts an empty /run, and serves the API there until the test ends. The test must have
// called nstest.Enter.
func Start(t *testing.T) *Systemd {
	t.Helper()
	const socket = "/run/systemd/private"
	if os.Getpid() != 1 {
		t.Fatal("the test does not run in its own namespaces")
	}
	if err := syscall.Mount("tmpfs", "/run", "tmpfs", 0, "mode=0755"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = syscall.Unmount("/run", syscall.MNT_DETACH) })
	if err := os.MkdirAll("/run/systemd/system", 0o755); err != nil {
		t.Fatal(err)
	}
	listener, err := new(net.ListenConfig).Listen(t.Context(), "unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })
	t.Setenv("DBUS_SYSTEM_BUS_ADDRESS", "unix:path="+socket)
	return Serve(listener)
}

// Serve serves the API until the listener is closed.
func Serve(listener net.Listener) *Systemd {
	s := &Systemd{units: map[string]Properties{}, subscribers: map[net.Conn]bool{}, starters: map[string]func(){}}
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go s.serve(conn)
		}
	}()
	return s
}

// SetUnit defines a unit. The unit is loaded and inactive, unless properties says otherwise.
func (s *Systemd) SetUnit(name string, properties Properties) {
	s.mu.Lock()
	defer s.mu.Unlock()
	unit := Properties{"LoadState": "loaded"}
	maps.Copy(unit, properties)
	s.units[dbus.PathBusEscape(name)] = unit
}

// OnStart makes each request to start the unit call start, which must not block.
func (s *Systemd) OnStart(name string, start func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.starters[name] = start
}

// Fail makes every call of one method fail, such as "RestartUnit". The method "GetAll" reads the
// properties of a unit.
func (s *Systemd) Fail(method string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failing = method
}

// DropQueries closes the connection at each of the next reads of a unit's properties, as a re-executing
// systemd does.
func (s *Systemd) DropQueries(count int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.drops = count
}

// TakeCalls returns and forgets the requests to stop, restart, reload, enable or disable a unit, as method
// names separated by spaces.
func (s *Systemd) TakeCalls() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	calls := strings.Join(s.calls, " ")
	s.calls = nil
	return calls
}

func (s *Systemd) serve(conn net.Conn) {
	defer conn.Close()
	in := bufio.NewReader(conn)
	// The client sends AUTH, AUTH EXTERNAL, NEGOTIATE_UNIX_FD and BEGIN.
	for _, response := range []string{"REJECTED EXTERNAL\r\n", "OK 0\r\n", "ERROR\r\n", ""} {
		if _, err := in.ReadString('\n'); err != nil {
			return
		}
		_, _ = conn.Write([]byte(response)) // the next read detects a closed connection
	}
	for {
		request, err := godbus.DecodeMessage(in)
		if err != nil {
			return
		}
		s.respond(conn, request)
	}
}

func (s *Systemd) respond(conn net.Conn, request *godbus.Message) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if method := fmt.Sprint(request.Headers[godbus.FieldMember].Value()); s.drops > 0 && strings.HasPrefix(method, "Get") {
		s.drops--
		_ = conn.Close()
		return
	}
	headers := map[godbus.HeaderField]any{godbus.FieldReplySerial: request.Serial()}
	body, err := s.call(conn, request)
	if err != nil {
		headers[godbus.FieldErrorName] = "org.freedesktop.DBus.Error.Failed"
		s.send(conn, godbus.TypeError, headers, err.Error())
		return
	}
	s.send(conn, godbus.TypeMethodReply, headers, body...)
}

func (s *Systemd) call(conn net.Conn, request *godbus.Message) ([]any, error) {
	method := fmt.Sprint(request.Headers[godbus.FieldMember].Value())
	switch method {
	case "StopUnit", "RestartUnit", "ReloadUnit", "EnableUnitFiles", "DisableUnitFiles":
		s.calls = append(s.calls, method)
	}
	unit := Properties{"LoadState": "not-found", "ActiveState": "inactive"}
	maps.Copy(unit, s.units[path.Base(fmt.Sprint(request.Headers[godbus.FieldPath].Value()))])

	switch method {
	case s.failing:
		return nil, errors.New(method + " failed")
	case "Hello":
		return []any{":1.1"}, nil
	case "AddMatch":
		s.subscribers[conn] = true
		return nil, nil
	case "Reload", "ResetFailedUnit":
		return nil, nil
	case "GetAll":
		return []any{unit}, nil
	case "Get":
		if value, ok := unit[fmt.Sprint(request.Body[1])]; ok {
			return []any{godbus.MakeVariant(value)}, nil
		}
	case "EnableUnitFiles":
		return []any{true, []dbus.EnableUnitFileChange{}}, nil
	case "DisableUnitFiles":
		return []any{[]dbus.DisableUnitFileChange{}}, nil
	case "StartUnit":
		name := fmt.Sprint(request.Body[0])
		if start := s.starters[name]; start != nil {
			start()
			return []any{s.finishJob(name)}, nil
		}
	case "StopUnit", "RestartUnit", "ReloadUnit":
		return []any{s.finishJob(fmt.Sprint(request.Body[0]))}, nil
	}
	return nil, fmt.Errorf("%s %v is not supported", method, request.Body)
}

// finishJob announces that a new job has succeeded, and returns the job's path.
func (s *Systemd) finishJob(unit string) godbus.ObjectPath {
	s.lastJob++
	job := godbus.ObjectPath(fmt.Sprint("/org/freedesktop/systemd1/job/", s.lastJob))
	headers := map[godbus.HeaderField]any{
		godbus.FieldPath:      godbus.ObjectPath("/org/freedesktop/systemd1"),
		godbus.FieldInterface: "org.freedesktop.systemd1.Manager",
		godbus.FieldMember:    "JobRemoved",
	}
	for conn := range s.subscribers {
		s.send(conn, godbus.TypeSignal, headers, s.lastJob, job, unit, "done")
	}
	return job
}

func (s *Systemd) send(conn net.Conn, kind godbus.Type, headers map[godbus.HeaderField]any, body ...any) {
	message := &godbus.Message{Type: kind, Headers: map[godbus.HeaderField]godbus.Variant{}, Body: body}
	for field, value := range headers {
		message.Headers[field] = godbus.MakeVariant(value)
	}
	message.Headers[godbus.FieldSignature] = godbus.MakeVariant(godbus.SignatureOf(body...))
	if err := message.EncodeTo(conn, binary.LittleEndian); err != nil {
		delete(s.subscribers, conn)
		conn.Close()
	}
}
