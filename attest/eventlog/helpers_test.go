// SPDX-License-Identifier: Apache-2.0

package eventlog

import (
	"bytes"
	"crypto"
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
)

// testLog is a decoded event log that a test can tamper with and encode again, like an attacker
// with root access. It is independent of the package's parser.
type testLog struct {
	header []byte
	events []testEvent
}

type testEvent struct {
	pcr, eventType uint32
	digests        []algDigest
	data           []byte
}

type algDigest struct {
	id  uint16
	sum []byte
}

var hashByAlgorithm = map[uint16]crypto.Hash{4: crypto.SHA1, 0xb: crypto.SHA256, 0xc: crypto.SHA384}

// sizeByAlgorithm holds the digest sizes of the algorithms that occur in the recorded logs.
var sizeByAlgorithm = map[uint16]int{4: 20, 0xb: 32, 0xc: 48}

func decodeTestLog(t testing.TB, raw []byte) *testLog {
	t.Helper()
	u32 := func(b []byte) uint32 { return binary.LittleEndian.Uint32(b) }
	n := 32 + u32(raw[28:])
	l := &testLog{header: raw[:n]}
	for b := raw[n:]; len(b) > 0; {
		e := testEvent{pcr: u32(b), eventType: u32(b[4:])}
		count := u32(b[8:])
		b = b[12:]
		for range count {
			id := binary.LittleEndian.Uint16(b)
			e.digests = append(e.digests, algDigest{id, b[2 : 2+sizeByAlgorithm[id]]})
			b = b[2+sizeByAlgorithm[id]:]
		}
		e.data = b[4 : 4+u32(b)]
		b = b[4+u32(b):]
		l.events = append(l.events, e)
	}
	if !bytes.Equal(l.bytes(), raw) {
		t.Fatal("log changed in a decode and encode round trip")
	}
	return l
}

func (l *testLog) bytes() []byte {
	out := bytes.Clone(l.header)
	for _, e := range l.events {
		out = append(out, e.bytes()...)
	}
	return out
}

func (e testEvent) bytes() (out []byte) {
	out = binary.LittleEndian.AppendUint32(out, e.pcr)
	out = binary.LittleEndian.AppendUint32(out, e.eventType)
	out = binary.LittleEndian.AppendUint32(out, uint32(len(e.digests)))
	for _, d := range e.digests {
		out = append(binary.LittleEndian.AppendUint16(out, d.id), d.sum...)
	}
	out = binary.LittleEndian.AppendUint32(out, uint32(len(e.data)))
	return append(out, e.data...)
}

// remeasure replaces the event's data and recomputes its digests, as if the TPM had measured the
// new data.
func (e *testEvent) remeasure(data []byte) {
	e.data = data
	digests := make([]algDigest, len(e.digests))
	for i, d := range e.digests {
		h := hashByAlgorithm[d.id].New()
		h.Write(data)
		digests[i] = algDigest{d.id, h.Sum(nil)}
	}
	e.digests = digests
}

// measuredEvent returns an event with the SHA-1, SHA-256 and SHA-384 digests of data.
func measuredEvent(pcr, eventType uint32, data string) testEvent {
	e := testEvent{pcr: pcr, eventType: eventType, digests: []algDigest{{4, nil}, {0xb, nil}, {0xc, nil}}}
	e.remeasure([]byte(data))
	return e
}

func utf16le(s string) string {
	var b []byte
	for _, r := range s {
		b = binary.LittleEndian.AppendUint16(b, uint16(r))
	}
	return string(b)
}

func variableData(guid, name, content string) string {
	b := binary.LittleEndian.AppendUint64([]byte(guid), uint64(len(name)))
	b = binary.LittleEndian.AppendUint64(b, uint64(len(content)))
	return string(b) + utf16le(name) + content
}

const (
	ubuntu2404 = "ubuntu-2404-amd-sevsnp" // log with Secure Boot off and three banks
	rhel8      = "rhel8-uefi"             // log with Secure Boot on and three banks
)

func readLog(t testing.TB, name string) []byte {
	t.Helper()
	raw, err := os.ReadFile(filepath.Join("testdata", "logs", name+".bin"))
	must.OK(t, err)
	return raw
}

func logNames(t testing.TB) []string {
	t.Helper()
	paths, err := filepath.Glob("testdata/logs/*.bin")
	if err != nil || len(paths) != 19 {
		t.Fatalf("%d logs, %v", len(paths), err)
	}
	for i, p := range paths {
		paths[i] = strings.TrimSuffix(filepath.Base(p), ".bin")
	}
	return paths
}

func mustParse(t testing.TB, raw []byte, bank string) *Log {
	t.Helper()
	l, err := Parse(raw, bank)
	must.OK(t, err)
	return l
}

var firmwarePCRs = []int{0, 1, 2, 3, 4, 5, 6, 7}

// replayValues returns the values that the given PCRs have after a TPM has measured the events of
// l.
func replayValues(l *Log, pcrs []int) (values [][]byte) {
	for _, pcr := range pcrs {
		v, _ := l.Replay(pcr)
		values = append(values, v)
	}
	return values
}

// mustVerify parses raw and verifies it against its own replayed values for PCRs 0 to 7.
func mustVerify(t testing.TB, raw []byte, bank string) *VerifiedLog {
	t.Helper()
	l := mustParse(t, raw, bank)
	verified, err := l.Verify(attest.Selection{Bank: bank, PCRs: firmwarePCRs}, replayValues(l, firmwarePCRs))
	must.OK(t, err)
	return verified
}

// wantLogRefusal fails the test unless err is an event-log refusal whose detail contains
// wantDetail.
func wantLogRefusal(t *testing.T, err error, wantDetail string) {
	t.Helper()
	var r *attest.Refusal
	if !errors.As(err, &r) || r.Rule != attest.RuleEventLog {
		t.Fatalf("got %v, want a refusal event-log", err)
	}
	if !strings.Contains(r.Detail, wantDetail) {
		t.Fatalf("detail %q does not contain %q", r.Detail, wantDetail)
	}
}
