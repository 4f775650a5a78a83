// SPDX-License-Identifier: Apache-2.0

package install

import (
	"bufio"
	"crypto/x509"
	"encoding/binary"
	"fmt"
	"net"
	"os"
	"strings"
	"testing"

	"github.com/godbus/dbus/v5"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
)

// The new key must get the owner of the previous key, even when the two usual sources for the owner
// are unavailable. systemd does not report the user of a masked unit, and the plaintext key is gone
// after a reboot.
func TestMaskedUnitKeepsOwnerOfSealedKey(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	s := newSandbox(t, "web", x509.ExtKeyUsageServerAuth)
	first := withSealedKey(s.newItem())
	first.Files.Owner = "daemon"
	must.OK(t, s.renew(first))
	must.OK(t, os.RemoveAll(DefaultRunDir))
	s.maskUnits()
	s.item.Service = Service{Action: ActRestart, Unit: "web.service"}
	must.OK(t, s.renew(withSealedKey(s.newItem())))
	owners := nstest.Run(t, "stat", "-Lc%U:%G", "/srv/web/omen/web.key", "/"+webCurrentDir+"/web.sealed")
	if owners != "daemon:daemon\ndaemon:daemon\n" {
		t.Errorf("the key and its sealed form belong to %q", owners)
	}
}

// maskUnits starts a fake systemd D-Bus service that reports every unit as masked and stopped.
func (s *sandbox) maskUnits() {
	s.startFakeSystemd(func(string) map[string]any {
		return map[string]any{"Id": "web.service", "LoadState": "masked", "ActiveState": "inactive"}
	})
}

// startFakeSystemd starts a fake systemd D-Bus service. For each call of a method, unit returns the
// properties that every unit has.
func (s *sandbox) startFakeSystemd(unit func(method string) map[string]any) {
	s.mkdir("/run/systemd/system", 0o755)
	s.t.Setenv("DBUS_SYSTEM_BUS_ADDRESS", "unix:path=/run/bus")
	listener, err := net.Listen("unix", "/run/bus")
	must.OK(s.t, err)
	s.t.Cleanup(func() { listener.Close() })
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go serveUnits(conn, unit)
		}
	}()
}

// serveUnits authenticates any D-Bus client on conn, and responds to its method calls.
func serveUnits(conn net.Conn, unit func(method string) map[string]any) {
	defer conn.Close()
	in := bufio.NewReader(conn)
	replies := map[string]string{"\x00AUTH": "REJECTED EXTERNAL", "AUTH": "OK 0", "NEGOTIATE_UNIX_FD": "AGREE_UNIX_FD"}
	for line, err := in.ReadString('\n'); err == nil && line != "BEGIN\r\n"; line, err = in.ReadString('\n') {
		fmt.Fprint(conn, replies[strings.Fields(line)[0]]+"\r\n")
	}
	for {
		call, err := dbus.DecodeMessage(in)
		if err != nil || unitReply(call, unit).EncodeTo(conn, binary.LittleEndian) != nil {
			return
		}
	}
}

func unitReply(call *dbus.Message, unit func(method string) map[string]any) *dbus.Message {
	method := fmt.Sprint(call.Headers[dbus.FieldMember].Value())
	properties := unit(method)
	var body any = ":1.1" // default reply body: the bus name that Hello returns
	switch method {
	case "Get":
		value, ok := properties[fmt.Sprint(call.Body[1])]
		if !ok {
			value = ""
		}
		body = dbus.MakeVariant(value)
	case "RestartUnit":
		body = false // not the path of a job, so the call fails
	case "GetAll":
		all := map[string]dbus.Variant{}
		for name, value := range properties {
			all[name] = dbus.MakeVariant(value)
		}
		body = all
	}
	return &dbus.Message{Type: dbus.TypeMethodReply, Body: []any{body}, Headers: map[dbus.HeaderField]dbus.Variant{
		dbus.FieldReplySerial: dbus.MakeVariant(call.Serial()), dbus.FieldSignature: dbus.MakeVariant(dbus.SignatureOf(body)),
	}}
}
