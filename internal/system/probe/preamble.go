// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
)

// Schemes that may precede host:port in an address. Each selects the plaintext exchange that a
// service expects before the TLS handshake.
const (
	Proxy    = "proxy://"    // a PROXY protocol header, as sent by load balancers
	Postgres = "postgres://" // PostgreSQL's SSLRequest
	SMTP     = "smtp://"     // SMTP's STARTTLS command
	MySQL    = "mysql://"    // the SSLRequest of MySQL and MariaDB
	NATS     = "nats://"     // the INFO line of a NATS server
)

// ErrNotTLS means that a service did not respond to the ClientHello with TLS.
var ErrNotTLS = errors.New("does not begin with TLS. If the service starts with another protocol, set probe to " +
	`"` + Postgres + `host:port", "` + MySQL + `host:port" (MariaDB too), "` + SMTP + `host:port" (STARTTLS), "` + NATS + `host:port" or "` + Proxy + `host:port" (the PROXY protocol)`)

// preambles maps each scheme to the function that performs its plaintext exchange.
var preambles = map[string]func(net.Conn) error{Proxy: sendProxyHeader, Postgres: negotiatePostgres, SMTP: negotiateSMTP, MySQL: negotiateMySQL, NATS: negotiateNATS}

// sendProxyHeader sends a PROXY protocol header with the connection's own addresses. It uses
// version 1, which every receiver supports.
func sendProxyHeader(conn net.Conn) error {
	src, srcOK := conn.LocalAddr().(*net.TCPAddr)
	dst, dstOK := conn.RemoteAddr().(*net.TCPAddr)
	if !srcOK || !dstOK {
		return errors.New("the PROXY protocol is for TCP")
	}
	family := "TCP6"
	if dst.IP.To4() != nil {
		family = "TCP4"
	}
	_, err := fmt.Fprintf(conn, "PROXY %s %s %s %d %d\r\n", family, src.IP, dst.IP, src.Port, dst.Port)
	return err
}

// negotiatePostgres sends an SSLRequest, and expects the server to accept it with "S".
func negotiatePostgres(conn net.Conn) error {
	if _, err := conn.Write([]byte{0, 0, 0, 8, 4, 210, 22, 47}); err != nil {
		return err
	}
	response := make([]byte, 1)
	if _, err := io.ReadFull(conn, response); err != nil {
		return fmt.Errorf("PostgreSQL did not respond to the request for TLS: %w", err)
	}
	if !bytes.Equal(response, []byte("S")) {
		return fmt.Errorf("PostgreSQL responded %q to the request for TLS: is ssl on in postgresql.conf?", response)
	}
	return nil
}

// maxInfoSize limits the INFO line of a NATS server, which lists all servers of its cluster.
const maxInfoSize = 64 << 10

func negotiateNATS(conn net.Conn) error {
	if err := readNATSInfo(conn); err != nil {
		return fmt.Errorf("the NATS server's greeting: %w", err)
	}
	return nil
}

// readNATSInfo reads the INFO line of the NATS client protocol, and checks that the server offers
// TLS.
func readNATSInfo(r io.Reader) error {
	line, err := bufio.NewReaderSize(r, maxInfoSize).ReadSlice('\n')
	if errors.Is(err, bufio.ErrBufferFull) {
		return fmt.Errorf("a line of more than %d bytes", maxInfoSize)
	}
	if err != nil {
		return err
	}
	var info struct {
		Required  bool `json:"tls_required"`
		Available bool `json:"tls_available"`
	}
	text, isInfo := bytes.CutPrefix(line, []byte("INFO "))
	if !isInfo || json.Unmarshal(text, &info) != nil {
		return fmt.Errorf("%.200q is not the NATS protocol", line)
	}
	if !info.Required && !info.Available {
		return errors.New("it offers no TLS: is tls { } in its configuration?")
	}
	return nil
}
