// SPDX-License-Identifier: Apache-2.0

package safetoml

import (
	"errors"
	"strings"
	"testing"

	"github.com/BurntSushi/toml"
)

func TestDecodeRefusesTextPastALimit(t *testing.T) {
	const tooDeep, longKey = "line 2: more than 8 nested tables or lists", "line 2: key is longer than 512 bytes"
	long := strings.Repeat("a", maxTokenLength+1)
	for text, want := range map[string]string{
		"a.a.a.a.a.a.a.a.a.a = 1":                       tooDeep,
		"[a.a.a.a.a.a.a.a.a.a]":                         tooDeep,
		"a = [[[[[[[[[1]]]]]]]]]":                       tooDeep,
		"a.a.a.a.a.a = {b = 1, a.a.a.a.a = 1}":          tooDeep,
		"a.a.a.a.a.a = [\n{a.a.a.a.a = 1}]":             "line 3: more than 8 nested tables or lists",
		long + " = {a = 1}":                             longKey,
		long + ".a = 1":                                 longKey,
		"  [['" + long + "']]":                          longKey,
		"a = {" + long + " = {a = 1}}":                  longKey,
		"#" + strings.Repeat("a", maxLineLength):        "line 2: line is longer than 65536 bytes",
		"[a.a.a.a.a.a]\na.a.a.a.a = 1":                  "line 3: more than 8 nested tables or lists",
		"a = '''\n\n'''\nb = 'c\n'":                     "line 5: missing closing quote",
		`a = """` + strings.Repeat("\\\"\"\"\n", 1<<20): "line 2: missing closing quote",
		`"""` + long + `""" = 1`:                        longKey,
		strings.Repeat("[[a]]\n", maxEntries):           "line 300001: more than 300000 keys, tables and lists",
		"a = [\n" + strings.Repeat("{},\n", maxEntries): "line 300000: more than 300000 keys, tables and lists",
		`a = "b`: "line 2: missing closing quote",
	} {
		_, err := Decode("first = 1\n"+text, new(map[string]any))
		if limitErr, ok := errors.AsType[*Error](err); !ok || limitErr.Error() != want {
			t.Errorf("%.60q: got %v, want %s", text, err, want)
		}
	}
}

func TestDecodeCountsEachKeyWithItsTables(t *testing.T) {
	path := strings.Repeat(strings.Repeat("k", 500)+".", 7) + "k"
	keys := strings.Repeat("a = 1\n", 10_000)
	for name, text := range map[string]string{
		"header":                  "[" + path + "]\n" + keys,
		"after a byte order mark": "\ufeff[[" + path + "]]\n" + keys,
		"inline table":            path + " = {\n" + strings.Repeat("a = 1,\n", 10_000) + "}",
		"lists":                   path + " = [\n" + strings.Repeat("[],\n", 10_000) + "]",
	} {
		if _, err := Decode(text, new(map[string]any)); err == nil || !strings.Contains(err.Error(), "32 MiB in all") {
			t.Errorf("%s: got %.100v", name, err)
		}
	}
	if err := new(checker).check("[" + path + "]\n[b]\n" + keys); err != nil {
		t.Errorf("keys count with an earlier table: %v", err)
	}
}

func TestDecodeAcceptsWideText(t *testing.T) {
	long := strings.Repeat("a.[{", 1000)
	for _, text := range []string{
		"a.a.a.a.a.a.a.a.a = 1",
		"a = [[[[[[[[1]]]]]]]]",
		`command = ["sh", "-c", "` + long + `"]`,
		"command = [\n['" + long + "'],\n]",
		"[table] # " + long,
		"template = '''\n" + long + "\n'''",
		`a = ["", '', "\\", '\', """"x""""", '''''']` + "\r\nb = 1",
		"a = [" + strings.Repeat("{files.cert = 1, files.key = 1.5}, ", 20) + "]",
	} {
		if _, err := Decode(text, new(map[string]any)); err != nil {
			t.Errorf("%.60q: %v", text, err)
		}
	}
}

func TestDecodeShortValuesRefusesLongValue(t *testing.T) {
	_, err := DecodeShortValues("a = '"+strings.Repeat("a", maxTokenLength)+"'", new(map[string]any))
	if err == nil || err.Error() != "line 1: key or value is longer than 512 bytes" {
		t.Error(err)
	}
}

// FuzzDecode checks that the checker and the TOML library agree about where strings and keys are.
func FuzzDecode(f *testing.F) {
	f.Add("[a.b]\nc = ['''x'''', {d.e = \"\\\"\"}] # \"\n")
	f.Add("a = \"\"\"\\\r\n'\"\"\"\r\nb = {\nc.d = 1.5,\n}\n")
	f.Fuzz(func(t *testing.T, text string) {
		text = text[:min(len(text), 4096)]
		_, libraryErr := toml.Decode(text, new(map[string]any))
		meta, err := Decode(text, new(map[string]any))
		if libraryErr == nil && err != nil && strings.Contains(err.Error(), "quote") {
			t.Errorf("valid TOML is refused: %v", err)
		}
		for _, key := range meta.Keys() {
			if len(key) > 2*maxDepth+2 { // dots and inline tables
				t.Errorf("accepted the key %s", key)
			}
		}
	})
}
