// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"fmt"
	"io"
	"net"
	"net/smtp"
	"strings"
)

// tlsPreambles maps a URL scheme to the plaintext exchange that a client performs before the TLS
// handshake.
var tlsPreambles = map[string]func(net.Conn) error{"postgres": negotiatePostgres, "smtp": negotiateSMTP, "mysql": negotiateMySQL, "nats": negotiateNATS}

// negotiatePostgres sends an SSLRequest and checks the response. See "Message Formats" in the
// PostgreSQL manual.
func negotiatePostgres(conn net.Conn) error {
	response := make([]byte, 1)
	if _, err := conn.Write([]byte{0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f}); err != nil {
		return err
	}
	if _, err := io.ReadFull(conn, response); err != nil {
		return err
	}
	if response[0] != 'S' {
		return fmt.Errorf("answered %q to the request for TLS", response)
	}
	return nil
}

func negotiateSMTP(conn net.Conn) error {
	client, err := smtp.NewClient(conn, "localhost")
	if err != nil {
		return err
	}
	if err := client.Hello("localhost"); err != nil {
		return err
	}
	if err := client.Text.PrintfLine("STARTTLS"); err != nil {
		return err
	}
	_, _, err = client.Text.ReadResponse(220)
	return err
}

// negotiateMySQL reads the server's greeting and responds with an SSLRequest packet of MySQL
// protocol 4.1.
func negotiateMySQL(conn net.Conn) error {
	header := make([]byte, 4)
	if _, err := io.ReadFull(conn, header); err != nil {
		return err
	}
	if _, err := io.CopyN(io.Discard, conn, int64(header[0])+int64(header[1])<<8); err != nil {
		return err
	}
	_, err := conn.Write(append([]byte{32, 0, 0, 1, 0, 0x8a, 0, 0, 0, 0, 0, 1, 45}, make([]byte, 23)...))
	return err
}

// negotiateNATS reads the server's first line and checks that the server requires TLS.
func negotiateNATS(conn net.Conn) error {
	line := make([]byte, 0, 4096)
	buf := make([]byte, 1)
	for len(line) < cap(line) {
		if _, err := conn.Read(buf); err != nil {
			return err
		}
		if buf[0] == '\n' {
			break
		}
		line = append(line, buf[0])
	}
	if !strings.Contains(string(line), `"tls_required":true`) {
		return fmt.Errorf("offers no TLS: %q", line)
	}
	return nil
}
