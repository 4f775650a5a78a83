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

// MySQL capability flags, which the server announces and this client requests.
const (
	mysqlProtocol41 = 0x0200
	mysqlTLS        = 0x0800
)

// maxPacketSize limits the server's greeting, which normally has about 100 bytes.
const maxPacketSize = 4096

// bindToLoopback is a Control function for net.Dialer that binds the socket to the loopback address
// if the destination is on this host. MySQL blocks any other source address after 100 connections
// without a login (max_connect_errors), which would also lock out the programs that connect from
// that address.
func bindToLoopback(_, address string, raw syscall.RawConn) error {
	route, err := net.Dial("udp", address) //nolint:noctx // no packet is sent; the kernel only selects a source address
	if err != nil {
		return err
	}
	defer route.Close()
	src, _, err := net.SplitHostPort(route.LocalAddr().String())
	if err != nil {
		return err
	}
	dst, _, _ := net.SplitHostPort(address) //nolint:errcheck // the dialer passes a valid address
	if src != dst {
		return nil // the destination is not on this host
	}
	var loopback syscall.Sockaddr = &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}
	if strings.Contains(src, ":") {
		loopback = &syscall.SockaddrInet6{Addr: netip.IPv6Loopback().As16()}
	}
	controlErr := raw.Control(func(socket uintptr) { err = syscall.Bind(int(socket), loopback) })
	return errors.Join(controlErr, err)
}

// negotiateMySQL reads the server's greeting and responds with an SSLRequest. See "Connection
// Phase" in MySQL's protocol documentation.
func negotiateMySQL(conn net.Conn) error {
	sequence, err := readMySQLGreeting(conn)
	if err != nil {
		return fmt.Errorf("the database server's greeting: %w", err)
	}
	request := make([]byte, 36) // 4-byte header (length, sequence number) and 32-byte payload
	request[0] = 32
	request[3] = sequence + 1
	binary.LittleEndian.PutUint32(request[4:], mysqlProtocol41|mysqlTLS)
	binary.LittleEndian.PutUint32(request[8:], maxPacketSize) // maximum packet size
	request[12] = 45                                          // character set utf8mb4
	_, err = conn.Write(request)
	return err
}

// readMySQLGreeting reads the server's initial handshake packet, checks that it offers TLS, and
// returns its sequence number.
func readMySQLGreeting(r io.Reader) (sequence byte, err error) {
	header := make([]byte, 5) // length, sequence number and first byte of the payload
	if _, err := io.ReadFull(r, header); err != nil {
		return 0, err
	}
	length := int(header[0]) | int(header[1])<<8 | int(header[2])<<16
	if kind := header[4]; length > maxPacketSize || length == 0 || (kind != 10 && kind != 255) {
		return 0, fmt.Errorf("%q is not MySQL's protocol", header)
	}
	rest := make([]byte, length-1)
	if _, err := io.ReadFull(r, rest); err != nil {
		return 0, err
	}
	if header[4] == 255 { // error packet: a 2-byte code, then the message
		return 0, fmt.Errorf("%.200q", rest[min(2, len(rest)):])
	}
	// The NUL-terminated server version is followed by the connection ID, the salt, a zero byte and
	// the capability flags.
	_, afterVersion, _ := bytes.Cut(rest, []byte{0})
	if len(afterVersion) < 15 || binary.LittleEndian.Uint16(afterVersion[13:])&mysqlTLS == 0 {
		return 0, errors.New("it offers no TLS: are ssl_cert and ssl_key set in its configuration?")
	}
	return header[3], nil
}
