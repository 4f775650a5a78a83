// SPDX-License-Identifier: Apache-2.0

package redisreload

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strconv"
	"strings"
)

// maxResponseBytes bounds all that is read from one connection, in bytes.
const maxResponseBytes = 64 << 10

// A conn is a connection to the server, in the protocol RESP2.
type conn struct {
	net.Conn
	responses *bufio.Reader
}

// dial connects by the first way that the server offers: its socket, its plain port or its TLS port.
func dial(ctx context.Context, s *settings) (*conn, error) {
	var connection net.Conn
	var dialer net.Dialer
	var err error
	switch {
	case s.value("unixsocket") != "":
		connection, err = dialer.DialContext(ctx, "unix", s.path(s.value("unixsocket")))
	case s.value("port") != "0":
		connection, err = dialLocal(ctx, s.values["bind"], s.value("port"))
	default:
		connection, err = dialLocal(ctx, s.values["bind"], s.value("tls-port"))
		if err == nil {
			connection = tls.Client(connection, tlsConfig(s))
		}
	}
	if err != nil {
		return nil, err
	}
	deadline, _ := ctx.Deadline()
	_ = connection.SetDeadline(deadline) // fails only on a closed connection, as the first call will
	return &conn{connection, bufio.NewReader(io.LimitReader(connection, maxResponseBytes))}, nil
}

// dialLocal connects to the first address of a bind directive that accepts. It uses each address as
// the source too, which the kernel allows only for addresses of this host.
func dialLocal(ctx context.Context, bind []string, port string) (connection net.Conn, err error) {
	if len(bind) == 0 {
		bind = []string{"*"}
	}
	for _, name := range bind {
		address := localAddress(name)
		dialer := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(address, 0))}
		connection, err = dialer.DialContext(ctx, "tcp", net.JoinHostPort(address.String(), port))
		if err == nil {
			break
		}
	}
	return connection, err
}

// localAddress returns the address for an entry of bind. Wildcards and names become the loopback.
func localAddress(entry string) netip.Addr {
	entry = strings.TrimPrefix(entry, "-") // marks an address as optional
	address, err := netip.ParseAddr(entry)
	switch {
	case err == nil && !address.IsUnspecified():
		return address
	case strings.Contains(entry, ":"):
		return netip.IPv6Loopback()
	}
	return netip.AddrFrom4([4]byte{127, 0, 0, 1})
}

// tlsConfig does not verify the server. The certificate that it presents is the one to be replaced,
// which may have expired, and the connection stays on this host, like one to the plain port.
func tlsConfig(s *settings) *tls.Config {
	config := &tls.Config{MinVersion: tls.VersionTLS12, InsecureSkipVerify: true} //nolint:gosec // see above
	if !strings.EqualFold(s.value("tls-auth-clients"), "yes") {
		return config
	}
	prefix := "tls-" // Redis connects to other nodes with the same certificate
	if s.value("tls-client-cert-file") != "" {
		prefix = "tls-client-"
	}
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		pair, err := tls.LoadX509KeyPair(s.path(s.value(prefix+"cert-file")), s.path(s.value(prefix+"key-file")))
		return &pair, err
	}
	return config
}

// A serverError is an error response. It keeps only the error code, such as WRONGPASS, if the rest might
// repeat a password.
type serverError string

func (e serverError) Error() string { return "Redis responds " + string(e) }

// call sends a command, and returns the strings in its response.
func (c *conn) call(command ...string) ([]string, error) {
	request := fmt.Appendf(nil, "*%d\r\n", len(command))
	for _, argument := range command {
		request = fmt.Appendf(request, "$%d\r\n%s\r\n", len(argument), argument)
	}
	if _, err := c.Write(request); err != nil {
		return nil, err
	}
	values, err := readResponse(c.responses)
	if serverErr, ok := errors.AsType[serverError](err); ok && command[0] != "CONFIG" { // AUTH, or the secret name of CONFIG
		code, _, _ := strings.Cut(string(serverErr), " ")
		return nil, serverError(code)
	}
	return values, err
}

var errProtocol = errors.New("the response is not in the protocol of Redis")

// readResponse reads one response, and returns its strings. Arrays are flattened.
func readResponse(r *bufio.Reader) (values []string, err error) {
	for pending := 1; pending > 0; pending-- {
		line, err := r.ReadString('\n')
		if err != nil {
			return nil, err
		}
		kind, text := line[0], strings.TrimRight(line[1:], "\r\n")
		size, sizeErr := strconv.Atoi(text)
		switch {
		case kind == '-':
			return nil, serverError(text)
		case kind == '+':
			values = append(values, text)
		case sizeErr != nil || size > maxResponseBytes || kind != '*' && kind != '$':
			return nil, errProtocol
		case size < 0: // null
			values = append(values, "")
		case kind == '*':
			pending += size
		default:
			value := make([]byte, size+len("\r\n"))
			if _, err := io.ReadFull(r, value); err != nil {
				return nil, err
			}
			values = append(values, string(value[:size]))
		}
	}
	return values, nil
}
