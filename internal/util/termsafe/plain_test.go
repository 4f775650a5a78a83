// SPDX-License-Identifier: Apache-2.0

package termsafe

import (
	"encoding/json"
	"errors"
	"os/exec"
	"strings"
	"testing"
	"time"
)

// hostile has what ends a line, a word or a terminal's patience.
const hostile = "a'b\"c\n; $(id) `id` \\ \x1b]52;c;aWQ=\x07\u009b2J\u202e\xff ü"

func TestText(t *testing.T) {
	const line = "a'b\"c ; $(id) `id` \\ \uFFFD]52;c;aWQ=\uFFFD\uFFFD2J\uFFFD\uFFFD ü"
	var out strings.Builder
	Fprintf(&out, "%s|%*d|%-3s|%v|%q|%v|%[1]s", hostile, 4, 7, "x", errors.New("a\nb"), "c\td", time.Second)
	for got, want := range map[string]string{
		Line(hostile):                     line,
		Line("a\r\n\tb"):                  "a   b",
		string(Lines(hostile, "  ")):      strings.Replace(line, "c ;", "c\n  ;", 1),
		Short("a \n b", 3):                "a b",
		Short("ü\x00üü", 8):               "ü\uFFFD…",
		Short(strings.Repeat("x", 99), 9): "xxxxxx…",
		out.String():                      line + "|   7|x  |a b|\"c\\td\"|1s|" + line,
	} {
		if got != want {
			t.Errorf("got  %q\nwant %q", got, want)
		}
	}
	for text, is := range map[string]bool{"": true, "a\nü": true, "a\tb": false, "\x1b": false, "\xff": false, "\u202e": false, "\u2028": false} {
		if IsText(text) != is {
			t.Errorf("%q: %t", text, !is)
		}
	}
}

func TestJSON(t *testing.T) {
	want := strings.ToValidUTF8(hostile, "\uFFFD") + "\U000E0001\u2028"
	text, err := JSON([]string{want})
	if err != nil || strings.Trim(text, "\n") != text || !IsText(text) {
		t.Errorf("%v: %q", err, text)
	}
	var got []string
	if err := json.Unmarshal([]byte(text), &got); err != nil || got[0] != want {
		t.Errorf("%v: %q", err, got)
	}
}

// TestCommand: a shell reads the very words, or where it is too old for some, others that do
// nothing.
func TestCommand(t *testing.T) {
	words := []string{"a b", "$(id)", "it's", "", "*", "~", "!!", "#", "a;id", hostile, "ends\n"}
	command := Command(append([]string{"printf", `<%s>`}, words...)...)
	if Line(command) != command {
		t.Errorf("%q", command)
	}
	want := "<" + strings.Join(words, "><") + ">"
	if said, err := exec.CommandContext(t.Context(), "bash", "-c", command).CombinedOutput(); err != nil || string(said) != want {
		t.Errorf("bash: %q, %v: want %q", said, err, want)
	}
	said, err := exec.CommandContext(t.Context(), "sh", "-c", command).CombinedOutput()
	if err != nil || strings.Contains(string(said), "uid=") || strings.Count(string(said), "><") != len(words)-1 {
		t.Errorf("sh: %q, %v", said, err)
	}
	if said, err := exec.CommandContext(t.Context(), "sh", "-c", "printf %s "+Quote(hostile)).Output(); err != nil || string(said) != hostile {
		t.Errorf("%q, %v", said, err)
	}
	if got := Command("bao", "write", "auth/tpm/host/web3", "tpm_ids=sha256-00,a@b:8200"); strings.Contains(got, "'") {
		t.Errorf("needless marks: %s", got)
	}
}
