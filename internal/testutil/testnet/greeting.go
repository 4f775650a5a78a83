// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"fmt"
	"io"
	"net"
	"net/smtp"
	"strings"
)

// greetings ask for TLS as the clients of a service do.
var greetings = map[string]func(net.Conn) error{"postgres": askPostgres, "smtp": askSMTP, "mysql": askMySQL, "nats": askNATS}

// askPostgres asks for TLS as clients of PostgreSQL do: SSLRequest, in "Message Formats" of
// its manual.
func askPostgres(connection net.Conn) error {
	answer := make([]byte, 1)
	if _, err := connection.Write([]byte{0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f}); err != nil {
		return err
	}
	if _, err := io.ReadFull(connection, answer); err != nil {
		return err
	}
	if answer[0] != 'S' {
		return fmt.Errorf("answered %q to the request for TLS", answer)
	}
	return nil
}

func askSMTP(connection net.Conn) error {
	client, err := smtp.NewClient(connection, "localhost")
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

// askMySQL answers a server's greeting with an SSLRequest of MySQL's protocol 4.1.
func askMySQL(connection net.Conn) error {
	header := make([]byte, 4)
	if _, err := io.ReadFull(connection, header); err != nil {
		return err
	}
	if _, err := io.CopyN(io.Discard, connection, int64(header[0])+int64(header[1])<<8); err != nil {
		return err
	}
	_, err := connection.Write(append([]byte{32, 0, 0, 1, 0, 0x8a, 0, 0, 0, 0, 0, 1, 45}, make([]byte, 23)...))
	return err
}

// askNATS reads the server's first line; then TLS begins.
func askNATS(connection net.Conn) error {
	line := make([]byte, 0, 4096)
	for one := make([]byte, 1); len(line) < cap(line); line = append(line, one[0]) {
		if _, err := connection.Read(one); err != nil {
			return err
		}
		if one[0] == '\n' {
			break
		}
	}
	if !strings.Contains(string(line), `"tls_required":true`) {
		return fmt.Errorf("offers no TLS: %q", line)
	}
	return nil
}
