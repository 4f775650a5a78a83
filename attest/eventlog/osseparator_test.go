// SPDX-License-Identifier: Apache-2.0

package eventlog

import (
	"crypto"
	_ "crypto/sha1" // registers crypto.SHA1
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

// extendStrings returns the result of extending a PCR value with the hash of each string in turn.
func extendStrings(hash crypto.Hash, value []byte, events ...string) []byte {
	for _, data := range events {
		value = hashOf(hash, value, hashOf(hash, []byte(data)))
	}
	return value
}

func TestOSSeparatorDoesNotChangeFacts(t *testing.T) {
	compared := 0
	for _, name := range logNames(t) {
		for _, bank := range []string{"sha256", "sha384"} {
			l, err := Parse(readLog(t, name), bank)
			if err != nil {
				continue // parse failures are covered by TestRealLogsParse
			}
			selection := attest.Selection{Bank: bank, PCRs: firmwarePCRs}
			values := replayValues(l, firmwarePCRs)
			for i := range values {
				values[i] = extendStrings(selection.Hash(), values[i], "os-separator")
			}
			got, err := l.Verify(selection, values)
			if err != nil {
				t.Fatalf("%s, %s: %v", name, bank, err)
			}
			want := mustVerify(t, readLog(t, name), bank)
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

// forEachExplainedPCR runs test as a subtest for each bank and each PCR for which Explained is
// true.
func forEachExplainedPCR(t *testing.T, name string, test func(t *testing.T, selection attest.Selection, pcr int)) {
	t.Helper()
	for _, bank := range []string{"sha256", "sha384"} {
		for _, pcr := range []int{0, 1, 2, 3, 4, 6, 7} {
			t.Run(fmt.Sprintf("%s/%s/%d", name, bank, pcr), func(t *testing.T) {
				test(t, attest.Selection{Bank: bank, PCRs: firmwarePCRs}, pcr)
			})
		}
	}
}

func TestUnloggedMeasurementsAreRejected(t *testing.T) {
	extendWith := func(list ...string) func(crypto.Hash, []byte) []byte {
		return func(hash crypto.Hash, value []byte) []byte { return extendStrings(hash, value, list...) }
	}
	extendPadded := func(digest []byte) func(crypto.Hash, []byte) []byte {
		return func(hash crypto.Hash, value []byte) []byte {
			return hashOf(hash, value, digest, make([]byte, hash.Size()-len(digest)))
		}
	}
	raw := readLog(t, rhel8)
	for name, extend := range map[string]func(crypto.Hash, []byte) []byte{
		"twice":                extendWith("os-separator", "os-separator"),
		"another word":         extendWith("enter-initrd"),
		"upper case":           extendWith("OS-SEPARATOR"),
		"with a NUL":           extendWith("os-separator\x00"),
		"in UTF-16":            extendWith(utf16le("os-separator")),
		"firmware's separator": extendWith(separatorZeros),
		"after another word":   extendWith("loader", "os-separator"),
		"before another word":  extendWith("os-separator", "loader"),
		"SHA-1 digest":         extendPadded(hashOf(crypto.SHA1, []byte("os-separator"))),
		"not hashed":           extendPadded([]byte("os-separator")),
		"in place of the log": func(hash crypto.Hash, _ []byte) []byte {
			return extendStrings(hash, make([]byte, hash.Size()), "os-separator")
		},
	} {
		forEachExplainedPCR(t, name, func(t *testing.T, selection attest.Selection, pcr int) {
			l := mustParse(t, raw, selection.Bank)
			values := replayValues(l, firmwarePCRs)
			values[pcr] = extend(selection.Hash(), values[pcr])
			_, err := l.Verify(selection, values)
			wantLogRefusal(t, err, fmt.Sprintf("PCR %d:", pcr))
		})
	}
}

func TestEarlyOSSeparatorIsRejected(t *testing.T) {
	raw := readLog(t, rhel8)
	forEachExplainedPCR(t, "late event", func(t *testing.T, selection attest.Selection, pcr int) {
		values := replayValues(mustParse(t, raw, selection.Bank), firmwarePCRs)
		values[pcr] = extendStrings(selection.Hash(), values[pcr], "os-separator", "late")
		forged := decodeTestLog(t, raw)
		forged.events = append(forged.events, measuredEvent(uint32(pcr), 13, "late"))
		_, err := mustParse(t, forged.bytes(), selection.Bank).Verify(selection, values)
		wantLogRefusal(t, err, fmt.Sprintf("PCR %d:", pcr))
	})
}

// Each log in this test replays to the quoted values, so only the check for a logged separator can
// reject it.
func TestLoggedOSSeparatorIsRejected(t *testing.T) {
	raw := readLog(t, rhel8)
	for name, tt := range map[string]struct{ logged, unlogged []string }{
		"last event":          {logged: []string{"os-separator"}},
		"events after it":     {logged: []string{"os-separator", "late"}},
		"twice, logged once":  {logged: []string{"os-separator"}, unlogged: []string{"os-separator"}},
		"twice, around other": {logged: []string{"os-separator", "late"}, unlogged: []string{"os-separator"}},
	} {
		forEachExplainedPCR(t, name, func(t *testing.T, selection attest.Selection, pcr int) {
			forged := decodeTestLog(t, raw)
			for _, data := range tt.logged {
				event := measuredEvent(uint32(pcr), 13, data)
				event.data = []byte("disguised")
				forged.events = append(forged.events, event)
			}
			l := mustParse(t, forged.bytes(), selection.Bank)
			values := replayValues(l, firmwarePCRs)
			values[pcr] = extendStrings(selection.Hash(), values[pcr], tt.unlogged...)
			_, err := l.Verify(selection, values)
			wantLogRefusal(t, err, "which firmware does not log")
		})
	}
}

// A host must not be able to hide a boot loader by setting its event data to "os-separator".
func TestOSSeparatorDataCannotHideComponent(t *testing.T) {
	forged := decodeTestLog(t, readLog(t, rhel8))
	before, _ := mustVerify(t, forged.bytes(), "sha256").Components(1000)
	loader := measuredEvent(4, 13, "another boot loader")
	loader.data = []byte("os-separator")
	forged.events = append(forged.events, loader)
	after, _ := mustVerify(t, forged.bytes(), "sha256").Components(1000)
	if len(after) != len(before)+1 {
		t.Errorf("%d components, want %d", len(after), len(before)+1)
	}
}
