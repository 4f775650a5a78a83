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

// What may stand before host:port: how a service begins TLS.
const (
	Proxy    = "proxy://"    // after the PROXY protocol of load balancers, which says who the client is
	Postgres = "postgres://" // after PostgreSQL's SSLRequest
	SMTP     = "smtp://"     // after STARTTLS
	MySQL    = "mysql://"    // after MySQL's SSLRequest, which MariaDB has too
	NATS     = "nats://"     // after the server's first line
)

// ErrNotTLS means that a service does not answer the first message of TLS.
var ErrNotTLS = errors.New("does not begin with TLS. Say in probe how the service begins it: " +
	`"` + Postgres + `host:port", "` + MySQL + `host:port" (MariaDB too), "` + SMTP + `host:port" (STARTTLS), "` + NATS + `host:port" or "` + Proxy + `host:port" (the PROXY protocol)`)

// greetings are what services want to hear before TLS begins.
var greetings = map[string]func(net.Conn) error{Proxy: greetProxy, Postgres: greetPostgres, SMTP: greetSMTP, MySQL: greetMySQL, NATS: greetNATS}

// greetProxy names this connection itself, in version 1, which every reader takes.
func greetProxy(conn net.Conn) error {
	from, fromTCP := conn.LocalAddr().(*net.TCPAddr)
	to, toTCP := conn.RemoteAddr().(*net.TCPAddr)
	if !fromTCP || !toTCP {
		return errors.New("the PROXY protocol is for TCP")
	}
	family := "TCP6"
	if to.IP.To4() != nil {
		family = "TCP4"
	}
	_, err := fmt.Fprintf(conn, "PROXY %s %s %s %d %d\r\n", family, from.IP, to.IP, from.Port, to.Port)
	return err
}

// greetPostgres sends an SSLRequest, and expects S for yes.
func greetPostgres(conn net.Conn) error {
	if _, err := conn.Write([]byte{0, 0, 0, 8, 4, 210, 22, 47}); err != nil {
		return err
	}
	answer := make([]byte, 1)
	if _, err := io.ReadFull(conn, answer); err != nil {
		return fmt.Errorf("no answer to PostgreSQL's request for TLS: %w", err)
	}
	if !bytes.Equal(answer, []byte("S")) {
		return fmt.Errorf("PostgreSQL answers %q to the request for TLS: is ssl on in postgresql.conf?", answer)
	}
	return nil
}

// maxInfo bounds the first line of a NATS server, which lists all servers of its cluster.
const maxInfo = 64 << 10

func greetNATS(conn net.Conn) error {
	if err := readNATS(conn); err != nil {
		return fmt.Errorf("the NATS server's greeting: %w", err)
	}
	return nil
}

// readNATS reads the line by which a server offers TLS ("INFO" in the manual of NATS' protocol).
func readNATS(from io.Reader) error {
	line, err := bufio.NewReaderSize(from, maxInfo).ReadSlice('\n')
	if errors.Is(err, bufio.ErrBufferFull) {
		return fmt.Errorf("a line of more than %d bytes", maxInfo)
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
		return fmt.Errorf("%.200q is not NATS' protocol", line)
	}
	if !info.Required && !info.Available {
		return errors.New("it offers no TLS: is tls { } in its configuration?")
	}
	return nil
}
