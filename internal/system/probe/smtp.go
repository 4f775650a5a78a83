// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
)

// maxReplyLines limits the lines in one SMTP reply. Each line is limited to the 4096 bytes of the
// bufio.Reader.
const maxReplyLines = 100

// negotiateSMTP performs the STARTTLS exchange (RFC 3207). It sends this host's IP address in EHLO,
// because some servers reject a host name without a dot.
func negotiateSMTP(conn net.Conn) error {
	host, _, err := net.SplitHostPort(conn.LocalAddr().String())
	if err != nil {
		return err
	}
	if strings.Contains(host, ":") {
		host = "IPv6:" + host
	}
	return startTLS(conn, "EHLO ["+host+"]")
}

func startTLS(conn io.ReadWriter, hello string) error {
	replies := bufio.NewReader(conn)
	if err := readReply(replies, "220"); err != nil {
		return fmt.Errorf("the mail server's greeting: %w", err)
	}
	for _, step := range []struct{ command, code, hint string }{{hello, "250", ""}, {"STARTTLS", "220", ": is TLS on in its configuration?"}} {
		if _, err := io.WriteString(conn, step.command+"\r\n"); err != nil {
			return err
		}
		if err := readReply(replies, step.code); err != nil {
			return fmt.Errorf("the mail server's response to %s: %w%s", step.command, err, step.hint)
		}
	}
	if replies.Buffered() > 0 {
		return errors.New("the mail server sent extra data after its response to STARTTLS")
	}
	return nil
}

// readReply reads an SMTP reply of one or more lines, and checks that each line has the given code
// (RFC 5321, section 4.2).
func readReply(r *bufio.Reader, code string) error {
	for range maxReplyLines {
		line, err := r.ReadSlice('\n')
		if errors.Is(err, bufio.ErrBufferFull) {
			return fmt.Errorf("a line of more than %d bytes", r.Size())
		}
		if err != nil {
			return err
		}
		text := strings.TrimRight(string(line), "\r\n")
		rest, ok := strings.CutPrefix(text, code)
		switch {
		case !ok || (rest != "" && !strings.ContainsAny(rest[:1], " -")):
			return fmt.Errorf("%.200q instead of %s", text, code)
		case !strings.HasPrefix(rest, "-"):
			return nil
		}
	}
	return fmt.Errorf("more than %d lines", maxReplyLines)
}
