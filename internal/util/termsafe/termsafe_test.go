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

// hostileInput contains a newline, shell metacharacters, terminal escape sequences and invalid
// UTF-8.
const hostileInput = "a'b\"c\n; $(id) `id` \\ \x1b]52;c;aWQ=\x07\u009b2J\u202e\xff ü"

func TestSanitizingFunctions(t *testing.T) {
	const wantLine = "a'b\"c ; $(id) `id` \\ \uFFFD]52;c;aWQ=\uFFFD\uFFFD2J\uFFFD\uFFFD ü"
	var out strings.Builder
	Fprintf(&out, "%s|%*d|%-3s|%v|%q|%v|%[1]s", hostileInput, 4, 7, "x", errors.New("a\nb"), "c\td", time.Second)
	for got, want := range map[string]string{
		Line(hostileInput):                    wantLine,
		Line("a\r\n\tb"):                      "a   b",
		string(Lines(hostileInput, "  ")):     strings.Replace(wantLine, "c ;", "c\n  ;", 1),
		ShortLine("a \n b", 3):                "a b",
		ShortLine("ü\x00üü", 8):               "ü\uFFFD…",
		ShortLine(strings.Repeat("x", 99), 9): "xxxxxx…",
		out.String():                          wantLine + "|   7|x  |a b|\"c\\td\"|1s|" + wantLine,
	} {
		if got != want {
			t.Errorf("got  %q\nwant %q", got, want)
		}
	}
	for text, want := range map[string]bool{"": true, "a\nü": true, "a\tb": false, "\x1b": false, "\xff": false, "\u202e": false, "\u2028": false} {
		if IsPrintable(text) != want {
			t.Errorf("%q: %t", text, !want)
		}
	}
}

func TestJSONEscapesUnprintableCharacters(t *testing.T) {
	want := strings.ToValidUTF8(hostileInput, "\uFFFD") + "\U000E0001\u2028"
	text, err := JSON([]string{want})
	if err != nil || strings.Trim(text, "\n") != text || !IsPrintable(text) {
		t.Errorf("%v: %q", err, text)
	}
	var got []string
	if err := json.Unmarshal([]byte(text), &got); err != nil || got[0] != want {
		t.Errorf("%v: %q", err, got)
	}
}

// bash must recover exactly the original arguments. An older sh without $'...' may read different
// values, but must not split or execute them.
func TestCommandRoundTripsThroughShell(t *testing.T) {
	t.Setenv("LC_ALL", "C")
	args := []string{"a b", "$(id)", "it's", "", "*", "~", "!!", "#", "a;id", hostileInput, "ends\n"}
	command := Command(append([]string{"printf", `<%s>`}, args...)...)
	if Line(command) != command {
		t.Errorf("%q", command)
	}
	want := "<" + strings.Join(args, "><") + ">"
	if output, err := exec.CommandContext(t.Context(), "bash", "-c", command).CombinedOutput(); err != nil || string(output) != want {
		t.Errorf("bash: %q, %v: want %q", output, err, want)
	}
	output, err := exec.CommandContext(t.Context(), "sh", "-c", command).CombinedOutput()
	if err != nil || strings.Contains(string(output), "uid=") || strings.Count(string(output), "><") != len(args)-1 {
		t.Errorf("sh: %q, %v", output, err)
	}
	if output, err := exec.CommandContext(t.Context(), "sh", "-c", "printf %s "+Quote(hostileInput)).Output(); err != nil || string(output) != hostileInput {
		t.Errorf("%q, %v", output, err)
	}
	if got := Command("bao", "write", "auth/tpm/host/web3", "tpm_ids=sha256-00,a@b:8200"); strings.Contains(got, "'") {
		t.Errorf("unnecessary quotes: %s", got)
	}
}
