// SPDX-License-Identifier: Apache-2.0

package eventlog

import (
	"crypto"
	_ "crypto/sha1" // crypto.SHA1
	"fmt"
	"reflect"
	"slices"
	"testing"

	"funlab.casa/omen/attest"
)

func hashOf(hash crypto.Hash, parts ...[]byte) []byte {
	h := hash.New()
	h.Write(slices.Concat(parts...))
	return h.Sum(nil)
}

// extendWords returns a PCR value after it was extended with the hash of each word.
func extendWords(hash crypto.Hash, value []byte, words ...string) []byte {
	for _, word := range words {
		value = hashOf(hash, value, hashOf(hash, []byte(word)))
	}
	return value
}

func TestOSSeparatorChangesNoFact(t *testing.T) {
	compared := 0
	for _, name := range logNames(t) {
		for _, bank := range []string{"sha256", "sha384"} {
			l, err := Parse(readLog(t, name), bank)
			if err != nil {
				continue // TestRealLogsParse says which
			}
			selection := attest.Selection{Bank: bank, PCRs: allEight}
			values := quoted(l, allEight)
			for i := range values {
				values[i] = extendWords(selection.Hash(), values[i], "os-separator")
			}
			got, err := l.Against(selection, values)
			if err != nil {
				t.Fatalf("%s, %s: %v", name, bank, err)
			}
			want := prove(t, readLog(t, name), bank)
			gotComponents, _ := got.Components(1000)
			wantComponents, _ := want.Components(1000)
			if !reflect.DeepEqual(got.SecureBoot(), want.SecureBoot()) || !reflect.DeepEqual(gotComponents, wantComponents) {
				t.Errorf("%s, %s: the separator changes what the log proves", name, bank)
			}
			compared++
		}
	}
	if compared == 0 {
		t.Error("no log was compared")
	}
}

// forEachExplainedPCR runs a test for each bank and each PCR that the log must explain.
func forEachExplainedPCR(t *testing.T, name string, test func(t *testing.T, selection attest.Selection, pcr int)) {
	t.Helper()
	for _, bank := range []string{"sha256", "sha384"} {
		for _, pcr := range []int{0, 1, 2, 3, 4, 6, 7} {
			t.Run(fmt.Sprintf("%s/%s/%d", name, bank, pcr), func(t *testing.T) {
				test(t, attest.Selection{Bank: bank, PCRs: allEight}, pcr)
			})
		}
	}
}

func TestOtherUnloggedExtensionsAreRefused(t *testing.T) {
	words := func(list ...string) func(crypto.Hash, []byte) []byte {
		return func(hash crypto.Hash, value []byte) []byte { return extendWords(hash, value, list...) }
	}
	padded := func(digest []byte) func(crypto.Hash, []byte) []byte {
		return func(hash crypto.Hash, value []byte) []byte {
			return hashOf(hash, value, digest, make([]byte, hash.Size()-len(digest)))
		}
	}
	raw := readLog(t, rhel8)
	for name, extend := range map[string]func(crypto.Hash, []byte) []byte{
		"twice":                words("os-separator", "os-separator"),
		"another word":         words("enter-initrd"),
		"upper case":           words("OS-SEPARATOR"),
		"with a NUL":           words("os-separator\x00"),
		"in UTF-16":            words(utf16le("os-separator")),
		"firmware's separator": words(separatorZeros),
		"after another word":   words("loader", "os-separator"),
		"before another word":  words("os-separator", "loader"),
		"SHA-1 digest":         padded(hashOf(crypto.SHA1, []byte("os-separator"))),
		"not hashed":           padded([]byte("os-separator")),
		"in place of the log": func(hash crypto.Hash, _ []byte) []byte {
			return extendWords(hash, make([]byte, hash.Size()), "os-separator")
		},
	} {
		forEachExplainedPCR(t, name, func(t *testing.T, selection attest.Selection, pcr int) {
			l := mustParse(t, raw, selection.Bank)
			values := quoted(l, allEight)
			values[pcr] = extend(selection.Hash(), values[pcr])
			_, err := l.Against(selection, values)
			refused(t, err, fmt.Sprintf("PCR %d:", pcr))
		})
	}
}

func TestOSSeparatorBeforeTheEndOfTheLogIsRefused(t *testing.T) {
	raw := readLog(t, rhel8)
	forEachExplainedPCR(t, "late event", func(t *testing.T, selection attest.Selection, pcr int) {
		values := quoted(mustParse(t, raw, selection.Bank), allEight)
		values[pcr] = extendWords(selection.Hash(), values[pcr], "os-separator", "late")
		forged := takeApart(t, raw)
		forged.events = append(forged.events, measured(uint32(pcr), 13, "late"))
		_, err := mustParse(t, forged.bytes(), selection.Bank).Against(selection, values)
		refused(t, err, fmt.Sprintf("PCR %d:", pcr))
	})
}

// Each of these logs replays to the quoted values.
func TestLoggedOSSeparatorIsRefused(t *testing.T) {
	raw := readLog(t, rhel8)
	for name, tt := range map[string]struct{ logged, unlogged []string }{
		"last event":          {logged: []string{"os-separator"}},
		"events after it":     {logged: []string{"os-separator", "late"}},
		"twice, logged once":  {logged: []string{"os-separator"}, unlogged: []string{"os-separator"}},
		"twice, around other": {logged: []string{"os-separator", "late"}, unlogged: []string{"os-separator"}},
	} {
		forEachExplainedPCR(t, name, func(t *testing.T, selection attest.Selection, pcr int) {
			forged := takeApart(t, raw)
			for _, word := range tt.logged {
				event := measured(uint32(pcr), 13, word)
				event.data = []byte("disguised")
				forged.events = append(forged.events, event)
			}
			l := mustParse(t, forged.bytes(), selection.Bank)
			values := quoted(l, allEight)
			values[pcr] = extendWords(selection.Hash(), values[pcr], tt.unlogged...)
			_, err := l.Against(selection, values)
			refused(t, err, "which firmware does not log")
		})
	}
}

// A host cannot hide a boot loader by calling its event the separator.
func TestEventNamedOSSeparatorIsAComponent(t *testing.T) {
	forged := takeApart(t, readLog(t, rhel8))
	before, _ := prove(t, forged.bytes(), "sha256").Components(1000)
	loader := measured(4, 13, "another boot loader")
	loader.data = []byte("os-separator")
	forged.events = append(forged.events, loader)
	after, _ := prove(t, forged.bytes(), "sha256").Components(1000)
	if len(after) != len(before)+1 {
		t.Errorf("%d components, want %d", len(after), len(before)+1)
	}
}
