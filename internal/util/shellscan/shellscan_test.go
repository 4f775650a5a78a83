// SPDX-License-Identifier: Apache-2.0

package shellscan

import (
	"strings"
	"testing"
)

// scripts maps a script to its commands. A semicolon separates commands, a comma words, and ? is [Unknown].
var scripts = map[string]string{
	"a b\tc\r\n\nd":                                      "a,b,c;d",
	"a && b || c | d; (e) & f":                           "a;b;c;d;e;f",
	"if ! a; then { b; }; else c; fi":                    "a;b;};c;fi",
	"a \\\n b # c\nd e#f $# g":                           "a,b;d,e#f,?,g",
	`"a b"'c $HOME'\ d "it's"`:                           "a bc $HOME d,it's",
	"a >log 2>&1 <in b &>>log; c 2 >&-":                  "a,b;c,2",
	"cat <<-'END' >x\nno\n\tEND\nb <<<text\nc":           "cat;b;c",
	"D=/opt; export E=\"$D/a\"\nX=1 ${E}/b $HOME/c Y=2":  "/opt/a/b,/root/c,Y=2",
	"a $1/x ${U:-/srv}/y ${HOME:-/srv} ${HOME%/} $((1))": "a,?/x,/srv/y,/root,?,?",
	"x=$(a \"$(b)\" c) d `e f`":                          "b;a,?,c;e,f;d,?",
	"a 'open":                                            "a,open",
	"a=xx" + strings.Repeat("; a=$a$a", 99) + "; b $1":   strings.Repeat("?;", 89) + "b,?",
}

func TestCommandsHaveTheWordsThatAShellWouldSee(t *testing.T) {
	for script, want := range scripts {
		var commands []string
		for _, command := range Commands(script, map[string]string{"HOME": "/root"}) {
			commands = append(commands, strings.Join(command, ","))
		}
		if got := strings.ReplaceAll(strings.Join(commands, ";"), Unknown, "?"); got != want {
			t.Errorf("%q: got %q, want %q", script, got, want)
		}
	}
}

func TestExpansionsAreLimited(t *testing.T) {
	commands := Commands(strings.Repeat("$A ", 1000), map[string]string{"A": strings.Repeat("a", maxWordLength)})
	if size := len(strings.Join(commands[0], "")); size > 2*maxExpanded {
		t.Errorf("the command has %d bytes", size)
	}
}

func FuzzCommands(f *testing.F) {
	for script := range scripts {
		f.Add(script)
	}
	f.Add(strings.Repeat("$(", 100) + "\x00`")
	f.Fuzz(func(t *testing.T, script string) {
		for _, command := range Commands(script, nil) {
			if len(command) == 0 || len(command[0]) > maxWordLength {
				t.Errorf("got the command %q", command)
			}
		}
	})
}
