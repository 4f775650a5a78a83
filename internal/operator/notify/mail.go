// SPDX-License-Identifier: Apache-2.0

package notify

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/mail"
	"os/exec"
	"regexp"

	"funlab.casa/omen/internal/util/errhint"
)

// sendmail is the interface of every mail server. The mail command is not used, because it may hide a failure, and
// some versions run a line of the text that begins with "~!".
const sendmail = "/usr/sbin/sendmail"

// mail succeeds once the machine's mail server has accepted the alert.
func (a Alert) mail(ctx context.Context, address string, stderr io.Writer) error {
	if parsed, err := mail.ParseAddress(address); err != nil || parsed.Address != address {
		return fmt.Errorf("%q is not one mail address", address)
	}
	program, err := exec.LookPath("sendmail")
	if err != nil {
		program = sendmail // a user's PATH lacks that directory
	}
	message := new(bytes.Buffer)
	fmt.Fprintf(message, "To: %s\nSubject: %s\nAuto-Submitted: auto-generated\nMIME-Version: 1.0\n", address, a.title())
	fmt.Fprintf(message, "Content-Type: text/plain; charset=utf-8\nContent-Transfer-Encoding: 8bit\n\n%s", wrapLongLines(a.text()))
	command := exec.CommandContext(ctx, program, "-i", "--", address)
	command.Stdin = message
	err = run(command, stderr)
	if errors.Is(err, fs.ErrNotExist) {
		return errhint.Errorf("install a mail server or a relay, such as postfix or msmtp-mta, or send alerts to a URL", "this machine cannot send mail, because it has no %s", sendmail)
	}
	return err
}

// longLine matches a line that may exceed the 998 bytes that SMTP allows.
var longLine = regexp.MustCompile(`([^\n]{240})([^\n])`)

func wrapLongLines(text string) string { return longLine.ReplaceAllString(text, "$1\n$2") }
