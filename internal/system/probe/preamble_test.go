// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"unicode"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/tlstest"
)

// startPreambleServer starts a server that runs preamble on each connection, and then serves TLS if
// preamble returns true. It returns the server's address.
func startPreambleServer(t *testing.T, cert tls.Certificate, ip string, preamble func(net.Conn) bool) string {
	t.Helper()
	listener, err := net.Listen("tcp", net.JoinHostPort(ip, "0"))
	must.OK(t, err)
	t.Cleanup(func() { listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				if preamble(conn) {
					server := tls.Server(conn, &tls.Config{Certificates: []tls.Certificate{cert}})
					server.Handshake()
					io.Copy(io.Discard, server)
				}
			}()
		}
	}()
	return listener.Addr().String()
}

func fakeProxy(conn net.Conn) bool {
	line := make([]byte, 0, 107)
	for buf := make([]byte, 1); len(line) < cap(line); line = append(line, buf[0]) {
		if _, err := conn.Read(buf); err != nil || len(line) == 5 && string(line) != "PROXY" {
			return false
		}
		if buf[0] == '\n' {
			return strings.HasPrefix(string(line), "PROXY TCP4 127.0.0.1 127.0.0.1 ")
		}
	}
	return false
}

func fakePostgres(response string) func(net.Conn) bool {
	return func(conn net.Conn) bool {
		request := make([]byte, 8)
		if _, err := io.ReadFull(conn, request); err != nil || string(request) != "\x00\x00\x00\x08\x04\xd2\x16\x2f" {
			return false
		}
		io.WriteString(conn, response)
		return response == "S"
	}
}

// fakeSMTP returns the preamble of a mail server that sends the given replies.
func fakeSMTP(greeting, ehloReply, startTLSReply string) func(net.Conn) bool {
	return func(conn net.Conn) bool {
		lines := bufio.NewScanner(conn)
		io.WriteString(conn, greeting)
		if !lines.Scan() || lines.Text() != "EHLO [127.0.0.1]" {
			return false
		}
		io.WriteString(conn, ehloReply)
		if !lines.Scan() || lines.Text() != "STARTTLS" {
			return false
		}
		io.WriteString(conn, startTLSReply)
		return strings.HasPrefix(startTLSReply, "220")
	}
}

// mariaDBGreeting is the initial handshake packet of MariaDB 10.11. The bytes 0xfe 0xff are its
// capability flags, which are 0xfe 0xf7 without TLS.
const mariaDBGreeting = "\x64\x00\x00\x00\x0a5.5.5-10.11.19-MariaDB-0+deb12u1\x00\x04\x00\x00\x00abcdefgh\x00\xfe\xff\x2d\x02\x00\xff\x81\x15" +
	"\x00\x00\x00\x00\x00\x00\x1d\x00\x00\x00ijklmnopqrst\x00mysql_native_password\x00"

// natsGreeting is a shortened INFO line of NATS 2.9.
const natsGreeting = `INFO {"server_id":"NAKL","version":"2.9.10","proto":1,"headers":true,"max_payload":1048576,"tls_required":true,"client_id":4} ` + "\r\n"

// sendGreeting returns a preamble that sends text, and then either starts TLS or closes the
// connection.
func sendGreeting(text string, startTLS bool) func(net.Conn) bool {
	return func(conn net.Conn) bool {
		io.WriteString(conn, text)
		return startTLS
	}
}

func fakeMySQL(greeting string) func(net.Conn) bool {
	return func(conn net.Conn) bool {
		io.WriteString(conn, greeting)
		request := make([]byte, 36)
		_, err := io.ReadFull(conn, request)
		return err == nil && string(request[:4]) == "\x20\x00\x00\x01" && request[5]&0x08 != 0
	}
}

// With the right scheme, the probe must complete the protocol's plaintext exchange. Without a
// scheme, it must return ErrNotTLS, whose message lists the schemes.
func TestProbeNegotiatesTLSPerProtocol(t *testing.T) {
	ca := testca.New(t, "test CA")
	cert := tlstest.IssueKeyPair(t, ca, "db.test", testca.ServerUsage()...)
	for name, tc := range map[string]struct {
		preamble func(net.Conn) bool
		scheme   string
	}{
		"proxy": {fakeProxy, Proxy}, "postgres": {fakePostgres("S"), Postgres}, "mysql": {fakeMySQL(mariaDBGreeting), MySQL},
		"nats": {sendGreeting(natsGreeting, true), NATS},
		"smtp": {fakeSMTP("220 mail.test\r\n", "250-mail.test\r\n250-STARTTLS\r\n250 HELP\r\n", "220 Go ahead\r\n"), SMTP},
	} {
		address := startPreambleServer(t, cert, "127.0.0.1", tc.preamble)
		target := Target{Address: tc.scheme + address, Leaf: cert.Leaf, Bundle: ca.Bundle()}
		if err := CheckServed(t.Context(), target); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if err := WaitListening(t.Context(), target.Address, nil); err != nil || Port(target.Address) != Port(address) {
			t.Errorf("%s: port %d, %v", name, Port(target.Address), err)
		}
		target.Address = address
		if err := CheckServed(t.Context(), target); !errors.Is(err, ErrNotTLS) {
			t.Errorf("%s without a scheme: %v", name, err)
		}
	}
}

// If a service does not start TLS, the error must quote its response. The probe must not read an
// unlimited amount of data.
func TestFailedNegotiationReportsServerResponse(t *testing.T) {
	ca := testca.New(t, "test CA")
	cert := tlstest.IssueKeyPair(t, ca, "db.test", testca.ServerUsage()...)
	const banner, hello = "220 mail.test\r\n", "250 mail.test\r\n"
	for name, tc := range map[string]struct {
		hello  func(net.Conn) bool
		scheme string
		want   string
	}{
		"PostgreSQL without TLS":          {fakePostgres("N"), Postgres, "is ssl on"},
		"a mail server without TLS":       {fakeSMTP(banner, hello, "502 5.5.1 Error: command not implemented\r\n"), SMTP, `STARTTLS: "502 5.5.1 Error: command not implemented" instead of 220: is TLS on`},
		"SMTP rejects the connection":     {fakeSMTP("554 \x1b[2J no\r\n", "", ""), SMTP, `greeting: "554 \x1b[2J no" instead of 220`},
		"SMTP rejects EHLO":               {fakeSMTP(banner, "250-mail.test\r\n550 no\r\n", ""), SMTP, `EHLO [127.0.0.1]: "550 no" instead of 250`},
		"SMTP sends data after STARTTLS":  {fakeSMTP(banner, hello, "220 Go ahead\r\n250 already\r\n"), SMTP, "sent extra data after its response"},
		"SMTP endless line":               {sendForever("220 " + strings.Repeat("x", 1000)), SMTP, "a line of more than 4096 bytes"},
		"SMTP endless reply":              {sendForever("220-x\r\n"), SMTP, "more than 100 lines"},
		"web server probed as SMTP":       {sendAndClose("HTTP/1.1 400 Bad Request\r\n\r\n"), SMTP, `greeting: "HTTP/1.1 400 Bad Request" instead of 220`},
		"MariaDB without TLS":             {fakeMySQL(strings.Replace(mariaDBGreeting, "\xfe\xff", "\xfe\xf7", 1)), MySQL, "are ssl_cert and ssl_key set"},
		"MariaDB rejects the host":        {sendAndClose("\x43\x00\x00\x00\xff\x6a\x04Host '10.0.0.1' is not allowed to connect to this MariaDB server"), MySQL, `greeting: "Host '10.0.0.1' is not allowed`},
		"MySQL closes without a greeting": {sendAndClose(""), MySQL, "greeting: EOF"},
		"MySQL truncated greeting":        {sendAndClose(mariaDBGreeting[:40]), MySQL, "greeting: unexpected EOF"},
		"MySQL short greeting":            {sendAndClose("\x03\x00\x00\x00\x0a5\x00"), MySQL, "offers no TLS"},
		"mail server probed as MySQL":     {sendAndClose(banner), MySQL, `greeting: "220 m" is not MySQL's protocol`},
		"NATS without TLS":                {sendAndClose(strings.Replace(natsGreeting, "tls_required", "x", 1)), NATS, "is tls { } in its configuration"},
		"mail server probed as NATS":      {sendAndClose("220 \x1b[2J\r\n"), NATS, `greeting: "220 \x1b[2J\r\n" is not the NATS protocol`},
		"NATS endless INFO":               {sendForever("INFO {"), NATS, "a line of more than 65536 bytes"},
		"MySQL endless garbage":           {sendForever("\xff\xff\xff\x00\x0a"), MySQL, "is not MySQL's protocol"},
	} {
		t.Run(name, func(t *testing.T) {
			address := tc.scheme + startPreambleServer(t, cert, "127.0.0.1", tc.hello)
			tlstest.CheckError(t, CheckServed(t.Context(), Target{Address: address, Leaf: cert.Leaf, Bundle: ca.Bundle()}), tc.want)
		})
	}
}

// sendAndClose returns a preamble that sends text and closes the connection.
func sendAndClose(text string) func(net.Conn) bool { return sendGreeting(text, false) }

// sendForever returns a preamble that repeats text until the client disconnects.
func sendForever(text string) func(net.Conn) bool {
	return func(conn net.Conn) bool {
		for {
			if _, err := io.WriteString(conn, text); err != nil {
				return false
			}
		}
	}
}

// FuzzSMTP checks that errors are short and printable for any server response, and that TLS starts
// only after STARTTLS.
func FuzzSMTP(f *testing.F) {
	f.Add([]byte("220 mail.test\r\n250-mail.test\r\n250 STARTTLS\r\n220 Go ahead\r\n"))
	f.Add([]byte("220-a\n220 b\n250\n454 4.7.0 TLS not available\n"))
	f.Fuzz(func(t *testing.T, input []byte) {
		server := &scriptedConn{input: bytes.NewReader(input)}
		err := startTLS(server, "EHLO [127.0.0.1]")
		checkPrintableError(t, err)
		if sentStartTLS := strings.HasSuffix(server.written.String(), "STARTTLS\r\n"); err == nil && !sentStartTLS {
			t.Errorf("TLS begins after %q", server.written.String())
		}
	})
}

func FuzzMySQL(f *testing.F) {
	f.Add([]byte(mariaDBGreeting))
	f.Add([]byte("\x06\x00\x00\x00\xff\x10\x04\x1b[2J"))
	f.Fuzz(func(t *testing.T, input []byte) {
		rest := bytes.NewReader(input)
		_, err := readMySQLGreeting(rest)
		checkPrintableError(t, err)
		if read := len(input) - rest.Len(); read > maxPacketSize+4 {
			t.Errorf("%d bytes were read", read)
		}
	})
}

func FuzzNATS(f *testing.F) {
	f.Add([]byte(natsGreeting))
	f.Add([]byte("-ERR \x1b[2J\n"))
	f.Fuzz(func(t *testing.T, input []byte) { checkPrintableError(t, readNATSInfo(bytes.NewReader(input))) })
}

// A scriptedConn returns fixed input to Read, and records everything written to it.
type scriptedConn struct {
	input   io.Reader
	written bytes.Buffer
}

func (s *scriptedConn) Read(b []byte) (int, error)  { return s.input.Read(b) }
func (s *scriptedConn) Write(b []byte) (int, error) { return s.written.Write(b) }

func checkPrintableError(t *testing.T, err error) {
	t.Helper()
	if err == nil {
		return
	}
	if text := err.Error(); len(text) > 1000 || strings.ContainsFunc(text, unicode.IsControl) {
		t.Errorf("%d bytes: %q", len(text), text)
	}
}
