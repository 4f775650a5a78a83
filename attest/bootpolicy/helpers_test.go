// SPDX-License-Identifier: Apache-2.0

package bootpolicy

import (
	"bytes"
	"crypto/sha256"
	"os"
	"path/filepath"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/eventlog"
	"funlab.casa/omen/internal/testutil/must"
)

// Names of recorded event logs. The two Ubuntu logs come from the same kind of machine, and differ
// in dbx and the boot loader.
const (
	noDBXLog        = "ubuntu-2104-no-dbx"
	noSecureBootLog = "ubuntu-2104-no-secure-boot"
	rhel8           = "rhel8-uefi" // Secure Boot is enabled
	cos101          = "cos-101-amd-sev"
)

var (
	testTime         = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	defaultSelection = attest.Selection{Bank: "sha256", PCRs: []int{0, 1, 2, 3, 4, 7}}
	pcr7Selection    = attest.Selection{Bank: "sha256", PCRs: []int{7}}
	sha384Selection  = attest.Selection{Bank: "sha384", PCRs: []int{0, 2, 4, 5, 7, 8, 9}}
)

func readLog(t testing.TB, name string) []byte {
	t.Helper()
	raw, err := os.ReadFile(filepath.Join("..", "eventlog", "testdata", "logs", name+".bin"))
	must.OK(t, err)
	return raw
}

// replayQuote returns the PCR values and the pcrDigest that a TPM would quote after measuring the
// events in raw.
func replayQuote(t testing.TB, raw []byte, s attest.Selection) (values [][]byte, digest [32]byte) {
	t.Helper()
	l, err := eventlog.Parse(raw, s.Bank)
	must.OK(t, err)
	for _, pcr := range s.PCRs {
		v, _ := l.Replay(pcr)
		values = append(values, v)
	}
	return values, sha256.Sum256(bytes.Join(values, nil))
}

// observeWithLog returns the State of a machine that booted with the named event log.
func observeWithLog(t testing.TB, name string, s attest.Selection) *State {
	t.Helper()
	raw := readLog(t, name)
	values, digest := replayQuote(t, raw, s)
	state, err := Observe(s, values, digest, raw)
	must.OK(t, err)
	return state
}

// observeWithoutLog is like observeWithLog, but the machine sends only its PCR values.
func observeWithoutLog(t testing.TB, name string, s attest.Selection) *State {
	t.Helper()
	values, digest := replayQuote(t, readLog(t, name), s)
	state, err := Observe(s, values, digest, nil)
	must.OK(t, err)
	return state
}
