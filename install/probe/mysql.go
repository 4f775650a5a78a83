// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"syscall"
)

// What a MySQL server can do, and what this client asks for, as bits.
const (
	mysqlProtocol41 = 0x0200
	mysqlTLS        = 0x0800
)

// maxPacketSize bounds a server's greeting, which has about a hundred bytes.
const maxPacketSize = 4096

// bindToLoopback has a connection to an address of this host come from loopback. MySQL blocks
// every other address after a hundred connections without a login (max_connect_errors), and
// with it the programs that log in from there.
func bindToLoopback(_, address string, raw syscall.RawConn) error {
	route, err := net.Dial("udp", address) //nolint:noctx // it sends nothing: the system only picks this side's address
	if err != nil {
		return err
	}
	defer route.Close()
	src, _, err := net.SplitHostPort(route.LocalAddr().String())
	if dst, _, _ := net.SplitHostPort(address); err != nil || src != dst { //nolint:errcheck // as the dialer has it
		return err
	}
	var loopback syscall.Sockaddr = &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}
	if strings.Contains(src, ":") {
		loopback = &syscall.SockaddrInet6{Addr: netip.IPv6Loopback().As16()}
	}
	controlErr := raw.Control(func(socket uintptr) { err = syscall.Bind(int(socket), loopback) })
	return errors.Join(controlErr, err)
}

// negotiateMySQL reads the server's greeting and answers with an SSLRequest ("Connection
// Phase" in MySQL's documentation of its protocol).
func negotiateMySQL(conn net.Conn) error {
	sequence, err := readMySQLGreeting(conn)
	if err != nil {
		return fmt.Errorf("the database server's greeting: %w", err)
	}
	request := make([]byte, 36) // 32 bytes behind their length and number
	request[0], request[3] = 32, sequence+1
	binary.LittleEndian.PutUint32(request[4:], mysqlProtocol41|mysqlTLS)
	binary.LittleEndian.PutUint32(request[8:], maxPacketSize) // of what it may send
	request[12] = 45                                          // utf8mb4
	_, err = conn.Write(request)
	return err
}

// readMySQLGreeting reads the packet by which a server offers TLS, and returns the packet's number.
func readMySQLGreeting(r io.Reader) (sequence byte, err error) {
	header := make([]byte, 5) // length, number, and the first byte of the packet
	if _, err := io.ReadFull(r, header); err != nil {
		return 0, err
	}
	length := int(header[0]) | int(header[1])<<8 | int(header[2])<<16
	if kind := header[4]; length > maxPacketSize || length == 0 || kind != 10 && kind != 255 {
		return 0, fmt.Errorf("%q is not MySQL's protocol", header)
	}
	rest := make([]byte, length-1)
	if _, err := io.ReadFull(r, rest); err != nil {
		return 0, err
	}
	if header[4] == 255 { // an error: its code, and the text
		return 0, fmt.Errorf("%.200q", rest[min(2, len(rest)):])
	}
	_, afterVersion, _ := bytes.Cut(rest, []byte{0}) // the version; then connection, salt, a zero, what it can do
	if len(afterVersion) < 15 || binary.LittleEndian.Uint16(afterVersion[13:])&mysqlTLS == 0 {
		return 0, errors.New("it offers no TLS: are ssl_cert and ssl_key set in its configuration?")
	}
	return header[3], nil
}
