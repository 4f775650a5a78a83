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

	"funlab.casa/omen/internal/testutil/testca"
)

// greeted serves TLS to whoever begins as hello wants it.
func greeted(t *testing.T, own tls.Certificate, ip string, hello func(net.Conn) bool) string {
	t.Helper()
	listener, err := net.Listen("tcp", net.JoinHostPort(ip, "0"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				if hello(conn) {
					server := tls.Server(conn, &tls.Config{Certificates: []tls.Certificate{own}})
					server.Handshake()
					io.Copy(io.Discard, server)
				}
			}()
		}
	}()
	return listener.Addr().String()
}

func wantsProxy(conn net.Conn) bool {
	line := make([]byte, 0, 107)
	for one := make([]byte, 1); len(line) < cap(line); line = append(line, one[0]) {
		if _, err := conn.Read(one); err != nil || len(line) == 5 && string(line) != "PROXY" {
			return false
		}
		if one[0] == '\n' {
			return strings.HasPrefix(string(line), "PROXY TCP4 127.0.0.1 127.0.0.1 ")
		}
	}
	return false
}

func wantsPostgres(answer string) func(net.Conn) bool {
	return func(conn net.Conn) bool {
		request := make([]byte, 8)
		if _, err := io.ReadFull(conn, request); err != nil || string(request) != "\x00\x00\x00\x08\x04\xd2\x16\x2f" {
			return false
		}
		io.WriteString(conn, answer)
		return answer == "S"
	}
}

// wantsSMTP plays a mail server that gives these answers.
func wantsSMTP(greeting, hello, start string) func(net.Conn) bool {
	return func(conn net.Conn) bool {
		lines := bufio.NewScanner(conn)
		io.WriteString(conn, greeting)
		if !lines.Scan() || lines.Text() != "EHLO [127.0.0.1]" {
			return false
		}
		io.WriteString(conn, hello)
		if !lines.Scan() || lines.Text() != "STARTTLS" {
			return false
		}
		io.WriteString(conn, start)
		return strings.HasPrefix(start, "220")
	}
}

// mariadb is how MariaDB 10.11 greets. The bits at 0xfe say what it can do; without TLS it has
// 0xf7 for 0xff.
const mariadb = "\x64\x00\x00\x00\x0a5.5.5-10.11.19-MariaDB-0+deb12u1\x00\x04\x00\x00\x00abcdefgh\x00\xfe\xff\x2d\x02\x00\xff\x81\x15" +
	"\x00\x00\x00\x00\x00\x00\x1d\x00\x00\x00ijklmnopqrst\x00mysql_native_password\x00"

// natsServer is how NATS 2.9 greets, shortened.
const natsServer = `INFO {"server_id":"NAKL","version":"2.9.10","proto":1,"headers":true,"max_payload":1048576,"tls_required":true,"client_id":4} ` + "\r\n"

// says has a server say this, then begin TLS or hang up.
func says(text string, begins bool) func(net.Conn) bool {
	return func(conn net.Conn) bool {
		io.WriteString(conn, text)
		return begins
	}
}

func wantsMySQL(greeting string) func(net.Conn) bool {
	return func(conn net.Conn) bool {
		io.WriteString(conn, greeting)
		request := make([]byte, 36)
		_, err := io.ReadFull(conn, request)
		return err == nil && string(request[:4]) == "\x20\x00\x00\x01" && request[5]&0x08 != 0
	}
}

// TestGreetings: a service that does not begin with TLS is asked as it wants, and where
// nobody has said how, the error does.
func TestGreetings(t *testing.T) {
	book := testca.New(t, "book")
	own := pair(t, book, "db.test", testca.Server()...)
	for name, row := range map[string]struct {
		hello func(net.Conn) bool
		first string
	}{
		"proxy": {wantsProxy, Proxy}, "postgres": {wantsPostgres("S"), Postgres}, "mysql": {wantsMySQL(mariadb), MySQL},
		"nats": {says(natsServer, true), NATS},
		"smtp": {wantsSMTP("220 mail.test\r\n", "250-mail.test\r\n250-STARTTLS\r\n250 HELP\r\n", "220 Go ahead\r\n"), SMTP},
	} {
		address := greeted(t, own, "127.0.0.1", row.hello)
		target := Target{Address: row.first + address, Leaf: own.Leaf, Bundle: book.Bundle()}
		if err := Served(t.Context(), target); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if err := Ready(t.Context(), target.Address, nil); err != nil || Port(target.Address) != Port(address) {
			t.Errorf("%s: port %d, %v", name, Port(target.Address), err)
		}
		target.Address = address
		if err := Served(t.Context(), target); !errors.Is(err, ErrNotTLS) {
			t.Errorf("%s, asked for TLS at once: %v", name, err)
		}
	}
}

// TestNoTLS: what a service says instead of beginning TLS is in the error, and no more of it
// is read than an answer has.
func TestNoTLS(t *testing.T) {
	book := testca.New(t, "book")
	own := pair(t, book, "db.test", testca.Server()...)
	const banner, hello = "220 mail.test\r\n", "250 mail.test\r\n"
	for name, row := range map[string]struct {
		hello func(net.Conn) bool
		first string
		want  string
	}{
		"PostgreSQL without TLS":       {wantsPostgres("N"), Postgres, "is ssl on"},
		"a mail server without TLS":    {wantsSMTP(banner, hello, "502 5.5.1 Error: command not implemented\r\n"), SMTP, `STARTTLS: "502 5.5.1 Error: command not implemented" instead of 220: is TLS on`},
		"a mail server that refuses":   {wantsSMTP("554 \x1b[2J no\r\n", "", ""), SMTP, `greeting: "554 \x1b[2J no" instead of 220`},
		"one that refuses the name":    {wantsSMTP(banner, "250-mail.test\r\n550 no\r\n", ""), SMTP, `EHLO [127.0.0.1]: "550 no" instead of 250`},
		"one that says too much":       {wantsSMTP(banner, hello, "220 Go ahead\r\n250 already\r\n"), SMTP, "sends more than its answer"},
		"a line without an end":        {endless("220 " + strings.Repeat("x", 1000)), SMTP, "a line of more than 4096 bytes"},
		"lines without an end":         {endless("220-x\r\n"), SMTP, "more than 100 lines"},
		"a web server, asked for SMTP": {sayAndLeave("HTTP/1.1 400 Bad Request\r\n\r\n"), SMTP, `greeting: "HTTP/1.1 400 Bad Request" instead of 220`},
		"MariaDB without TLS":          {wantsMySQL(strings.Replace(mariadb, "\xfe\xff", "\xfe\xf7", 1)), MySQL, "are ssl_cert and ssl_key set"},
		"MariaDB that refuses":         {sayAndLeave("\x43\x00\x00\x00\xff\x6a\x04Host '10.0.0.1' is not allowed to connect to this MariaDB server"), MySQL, `greeting: "Host '10.0.0.1' is not allowed`},
		"one that says nothing":        {sayAndLeave(""), MySQL, "greeting: EOF"},
		"half a greeting":              {sayAndLeave(mariadb[:40]), MySQL, "greeting: unexpected EOF"},
		"a greeting too short":         {sayAndLeave("\x03\x00\x00\x00\x0a5\x00"), MySQL, "offers no TLS"},
		"a mail server, asked as one":  {sayAndLeave(banner), MySQL, `greeting: "220 m" is not MySQL's protocol`},
		"NATS without TLS":             {sayAndLeave(strings.Replace(natsServer, "tls_required", "x", 1)), NATS, "is tls { } in its configuration"},
		"a mail server, asked by NATS": {sayAndLeave("220 \x1b[2J\r\n"), NATS, `greeting: "220 \x1b[2J\r\n" is not NATS' protocol`},
		"an INFO without an end":       {endless("INFO {"), NATS, "a line of more than 65536 bytes"},
		"garbage without an end":       {endless("\xff\xff\xff\x00\x0a"), MySQL, "is not MySQL's protocol"},
	} {
		t.Run(name, func(t *testing.T) {
			address := row.first + greeted(t, own, "127.0.0.1", row.hello)
			check(t, Served(t.Context(), Target{Address: address, Leaf: own.Leaf, Bundle: book.Bundle()}), row.want)
		})
	}
}

// sayAndLeave has a server say this, and hang up.
func sayAndLeave(text string) func(net.Conn) bool { return says(text, false) }

// endless has a server go on with this for as long as somebody listens.
func endless(text string) func(net.Conn) bool {
	return func(conn net.Conn) bool {
		for {
			if _, err := io.WriteString(conn, text); err != nil {
				return false
			}
		}
	}
}

// Whatever a service says, its answer is bounded, and what an error shows of it is text.
func FuzzSMTP(f *testing.F) {
	f.Add([]byte("220 mail.test\r\n250-mail.test\r\n250 STARTTLS\r\n220 Go ahead\r\n"))
	f.Add([]byte("220-a\n220 b\n250\n454 4.7.0 TLS not available\n"))
	f.Fuzz(func(t *testing.T, said []byte) {
		server := &script{said: bytes.NewReader(said)}
		err := startTLS(server, "EHLO [127.0.0.1]")
		wantText(t, err)
		if begun := strings.HasSuffix(server.heard.String(), "STARTTLS\r\n"); err == nil && !begun {
			t.Errorf("TLS begins after %q", server.heard.String())
		}
	})
}

func FuzzMySQL(f *testing.F) {
	f.Add([]byte(mariadb))
	f.Add([]byte("\x06\x00\x00\x00\xff\x10\x04\x1b[2J"))
	f.Fuzz(func(t *testing.T, said []byte) {
		rest := bytes.NewReader(said)
		_, err := readMySQL(rest)
		wantText(t, err)
		if read := len(said) - rest.Len(); read > maxPacket+4 {
			t.Errorf("%d bytes were read", read)
		}
	})
}

func FuzzNATS(f *testing.F) {
	f.Add([]byte(natsServer))
	f.Add([]byte("-ERR \x1b[2J\n"))
	f.Fuzz(func(t *testing.T, said []byte) { wantText(t, readNATS(bytes.NewReader(said))) })
}

// A script is a server that says the same to everybody.
type script struct {
	said  io.Reader
	heard bytes.Buffer
}

func (s *script) Read(b []byte) (int, error)  { return s.said.Read(b) }
func (s *script) Write(b []byte) (int, error) { return s.heard.Write(b) }

func wantText(t *testing.T, err error) {
	t.Helper()
	if err == nil {
		return
	}
	if text := err.Error(); len(text) > 1000 || strings.ContainsFunc(text, unicode.IsControl) {
		t.Errorf("%d bytes: %q", len(text), text)
	}
}
