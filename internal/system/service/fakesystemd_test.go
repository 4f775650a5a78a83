// SPDX-License-Identifier: Apache-2.0

package service

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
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

	"funlab.casa/omen/internal/testutil/must"
)

// fakeSystemd is an in-memory D-Bus peer that reports the properties of units and records jobs.
// test/boot covers the real systemd.
type fakeSystemd struct {
	bus *dbus.Conn

	mu        sync.Mutex
	units     map[string]map[string]any // keyed by the escaped name
	jobs      []string
	signals   net.Conn
	jobResult string
	rejected  string // name of a method that fails
}

func newFakeSystemd(t *testing.T) *fakeSystemd {
	s := &fakeSystemd{units: map[string]map[string]any{}, jobResult: "done"}
	s.bus = must.Get(dbus.NewConnection(s.dial))(t)
	t.Cleanup(s.bus.Close)
	return s
}

// setUnit defines a loaded unit with the given ActiveState.
func (s *fakeSystemd) setUnit(name, state string, extra map[string]any) *Unit {
	s.mu.Lock()
	defer s.mu.Unlock()
	properties := map[string]any{"Id": name, "LoadState": "loaded", "ActiveState": state}
	maps.Copy(properties, extra)
	s.units[dbus.PathBusEscape(name)] = properties
	return &Unit{name: name, bus: s.bus}
}

func (s *fakeSystemd) reject(method string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rejected = method
}

func (s *fakeSystemd) finishJobsWith(result string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.jobResult = result
}

// takeJobs returns the jobs since the last call, as in "RestartUnit web, StartUnit proxy".
func (s *fakeSystemd) takeJobs() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	jobs := strings.Join(s.jobs, ", ")
	s.jobs = nil
	return jobs
}

func (s *fakeSystemd) dial() (*godbus.Conn, error) {
	client, server := net.Pipe()
	go s.serve(server)
	conn, err := godbus.NewConn(client)
	if err != nil {
		return nil, err
	}
	return conn, conn.Auth([]godbus.Auth{godbus.AuthExternal("0")})
}

// becomeSystemBus makes withBus connect to s. The test must have called nstest.Enter.
func (s *fakeSystemd) becomeSystemBus(t *testing.T) {
	must.OK(t, syscall.Mount("tmpfs", "/run", "tmpfs", 0, "mode=755"))
	must.OK(t, os.MkdirAll("/run/systemd/system", 0o755))
	t.Setenv("DBUS_SYSTEM_BUS_ADDRESS", "unix:path=/run/bus")
	listener := must.Get(net.Listen("unix", "/run/bus"))(t)
	t.Cleanup(func() { listener.Close() })
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go s.serve(conn)
		}
	}()
}

func (s *fakeSystemd) serve(conn net.Conn) {
	in := bufio.NewReader(conn)
	for _, response := range []string{"REJECTED EXTERNAL\r\n", "OK 0\r\n", "AGREE_UNIX_FD\r\n", ""} {
		if line, _ := in.ReadString('\n'); line == "BEGIN\r\n" {
			break
		}
		_, _ = io.WriteString(conn, response)
	}
	for call, err := godbus.DecodeMessage(in); err == nil; call, err = godbus.DecodeMessage(in) {
		s.respond(conn, call)
	}
}

func (s *fakeSystemd) respond(conn net.Conn, call *godbus.Message) {
	s.mu.Lock()
	defer s.mu.Unlock()
	headers := map[godbus.HeaderField]any{godbus.FieldReplySerial: call.Serial()}
	properties := s.units[path.Base(fmt.Sprint(call.Headers[godbus.FieldPath].Value()))]
	var result any = ""
	switch method := fmt.Sprint(call.Headers[godbus.FieldMember].Value()); method {
	case s.rejected:
		headers[godbus.FieldErrorName] = "org.freedesktop.DBus.Error.Failed"
		sendMessage(conn, godbus.TypeError, headers, "rejected")
		return
	case "AddMatch":
		s.signals = conn
	case "GetAll":
		result = properties
	case "Get":
		if value, ok := properties[fmt.Sprint(call.Body[1])]; ok {
			result = value
		}
		result = godbus.MakeVariant(result)
	case "StartUnit", "StopUnit", "RestartUnit", "ReloadUnit", "StartTransientUnit":
		s.jobs = append(s.jobs, fmt.Sprint(method, " ", call.Body[0]))
		result = godbus.ObjectPath(fmt.Sprint("/job/", call.Serial()))
		signal := map[godbus.HeaderField]any{
			godbus.FieldPath:      godbus.ObjectPath("/org/freedesktop/systemd1"),
			godbus.FieldInterface: "org.freedesktop.systemd1.Manager",
			godbus.FieldMember:    "JobRemoved",
		}
		defer sendMessage(s.signals, godbus.TypeSignal, signal, call.Serial(), result, call.Body[0], s.jobResult)
	}
	sendMessage(conn, godbus.TypeMethodReply, headers, result)
}

func sendMessage(conn net.Conn, kind godbus.Type, headers map[godbus.HeaderField]any, body ...any) {
	message := &godbus.Message{Type: kind, Body: body, Headers: map[godbus.HeaderField]godbus.Variant{}}
	headers[godbus.FieldSignature] = godbus.SignatureOf(body...)
	for field, value := range headers {
		message.Headers[field] = godbus.MakeVariant(value)
	}
	_ = message.EncodeTo(conn, binary.LittleEndian) // fails if the client has disconnected
}
