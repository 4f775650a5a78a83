// SPDX-License-Identifier: Apache-2.0

package service

import (
	"bufio"
	"context"
	"encoding/binary"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"
	godbus "github.com/godbus/dbus/v5"

	"funlab.casa/omen/internal/testutil/must"
)

// dialUnresponsiveBus connects to an in-memory D-Bus peer that never responds to calls to systemd.
func dialUnresponsiveBus() (*godbus.Conn, error) {
	client, server := net.Pipe()
	go serveUnresponsiveBus(server)
	conn, err := godbus.NewConn(client)
	if err != nil {
		return nil, err
	}
	return conn, conn.Auth([]godbus.Auth{godbus.AuthExternal("0")})
}

func serveUnresponsiveBus(conn net.Conn) {
	in := bufio.NewReader(conn)
	for _, response := range []string{"REJECTED EXTERNAL\r\n", "OK 0\r\n"} {
		_, _ = in.ReadString('\n')
		_, _ = io.WriteString(conn, response)
	}
	_, _ = in.ReadString('\n') // the client's BEGIN command
	for call, err := godbus.DecodeMessage(in); err == nil; call, err = godbus.DecodeMessage(in) {
		if call.Headers[godbus.FieldMember].Value() == "AddMatch" {
			headers := map[godbus.HeaderField]godbus.Variant{godbus.FieldReplySerial: godbus.MakeVariant(call.Serial())}
			_ = (&godbus.Message{Type: godbus.TypeMethodReply, Headers: headers}).EncodeTo(conn, binary.LittleEndian)
		}
	}
}

func TestConditionCheckTimesOutIfSystemdHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bus, err := dbus.NewConnection(dialUnresponsiveBus)
		must.OK(t, err)
		defer bus.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		began := time.Now()
		failed := (&Unit{name: "web.service", bus: bus}).hasFailingConditions(ctx, "Conditions", []condition{{Name: "ConditionPathExists"}})
		if elapsed := time.Since(began); failed || elapsed > 3*busTimeout {
			t.Errorf("conditions failed: %t, after %s", failed, elapsed)
		}
	})
}

func TestLastFailedCommandSkipsTruncatedEntry(t *testing.T) {
	if got := lastFailedCommand(map[string]any{"ExecStart": [][]any{{"/usr/bin/true"}}}, 0); got != "" {
		t.Errorf("got %q", got)
	}
}
