// SPDX-License-Identifier: Apache-2.0

package tomledit

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestEditsKeepOtherText(t *testing.T) {
	path := []string{"alarm", "command"}
	for name, tc := range map[string]struct{ before, set, deleted string }{
		"empty":            {"", "[alarm]\ncommand = 2\n", ""},
		"no final newline": {"[alarm]\nx = 1", "[alarm]\nx = 1\ncommand = 2\n", "[alarm]\nx = 1"},
		"equal value":      {"[alarm]\ncommand=0x2", "[alarm]\ncommand=0x2", ""},
		"CRLF":             {"[alarm]\r\nx = 1\r\ncommand = 1\r\n", "[alarm]\r\nx = 1\r\ncommand = 2\r\n", "[alarm]\r\nx = 1\r\n"},
		"comments":         {"[alarm] # a\n  command = '#=' # don't\n", "[alarm] # a\n  command = 2 # don't\n", "# a\n# don't\n"},
		"inner comments":   {"alarm.command = [ # a\n1, # b\n]\n", "# a\nalarm.command = 2 # b\n", "# a\n# b\n"},
		"other spelling":   {"[ 'Alarm' ]\n\"Command\" = 1\n", "[ 'Alarm' ]\n\"Command\" = 2\n", ""},
		"dotted keys":      {"Alarm.x = 1\n[b]\n", "Alarm.x = 1\nAlarm.command = 2\n[b]\n", "Alarm.x = 1\n[b]\n"},
		"inline table":     {"alarm = {command = 1, x = 1} # a\n", "# a\nalarm.command = 2\nalarm.x = 1\n", "# a\nalarm.x = 1\n"},
		"empty inline":     {"alarm = {}\n", "[alarm]\ncommand = 2\n", "alarm = {}\n"},
		"header in a text": {"x = '''\n[alarm]\n'''\n", "x = '''\n[alarm]\n'''\n\n[alarm]\ncommand = 2\n", "x = '''\n[alarm]\n'''\n"},
	} {
		d := must.Get(Parse(tc.before))(t)
		d.Root().Set(path, 2)
		if got := d.String(); got != tc.set {
			t.Errorf("%s: Set gives %q, want %q", name, got, tc.set)
		}
		d = must.Get(Parse(tc.before))(t)
		d.Root().Delete(path)
		if got := d.String(); got != tc.deleted {
			t.Errorf("%s: Delete gives %q, want %q", name, got, tc.deleted)
		}
	}
}

func TestInlineArrayGetsHeaders(t *testing.T) {
	d := must.Get(Parse("Secret = [{name = 'a'}, {name = 'b'}] # mine\n"))(t)
	d.Elements("secret")[0].Remove()
	d.Append("secret").Set([]string{"service", "unit"}, "c")
	const want = "# mine\n\n[[Secret]]\nname = \"b\"\n\n[[Secret]]\n\n[Secret.service]\nunit = \"c\"\n"
	if got := d.String(); got != want {
		t.Errorf("got %q", got)
	}
}

func TestLongListIsEditedWithLinearAllocations(t *testing.T) {
	allocations := func(lines int) float64 {
		text := "a = [\n" + strings.Repeat("1, # b\n", lines) + "]\n"
		return testing.AllocsPerRun(1, func() { must.Get(Parse(text))(t).Root().Delete([]string{"a"}) })
	}
	if short, long := allocations(50), allocations(500); long > 20*short {
		t.Errorf("%v allocations for 50 lines, but %v for 500", short, long)
	}
}

func FuzzSet(f *testing.F) {
	f.Add("alarm = {command = ['a']} # b\r\n[ 'seal' ]")
	f.Add("secret = [{name = 'a'}]\n[Alarm]\n'=' = 1")
	f.Fuzz(func(t *testing.T, text string) {
		d, err := Parse(text)
		if err != nil {
			return
		}
		d.Root().Delete([]string{"alarm", "command"})
		d.Root().Set([]string{"alarm", "command"}, "new")
		// The result is invalid if the file uses the name of the table for something else.
		if edited, err := Parse(d.String()); err == nil && edited.Root().Get("alarm", "command") != "new" {
			t.Errorf("%q becomes %q", text, d.String())
		}
	})
}
