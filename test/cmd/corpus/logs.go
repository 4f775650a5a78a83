// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"crypto/sha1"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/attest/eventlog"
	"funlab.casa/omen/internal/signedboot"
)

var pcrSelection = attest.Selection{Bank: "sha256", PCRs: []int{0, 1, 2, 3, 4, 5, 6, 7}}

// An expectation pairs a phrase in the "expected" column with the function that checks it against
// an event log.
type expectation struct {
	pattern *regexp.Regexp
	check   func(log *bootLog, match []string) error
}

var expectations = []expectation{
	{regexp.MustCompile(`^Secure Boot (on|off|unknown)$`), (*bootLog).checkSecureBoot},
	{regexp.MustCompile(`^Secure Boot as in the log$`), (*bootLog).checkSecureBootMatchesLog},
	{regexp.MustCompile(`^boot_components: fulfils a baseline made from itself`), (*bootLog).checkOwnBaseline},
	{regexp.MustCompile(`^boot_components: still fulfils its baseline when only the disk's GUID \(event (\d+), partition table\) changes$`), (*bootLog).checkChangedDiskGUID},
	{regexp.MustCompile(`^network boot named as such$`), (*bootLog).checkNetworkBoot},
	{regexp.MustCompile(`^against (\S+): (.+)$`), (*bootLog).checkAgainstBaseline},
	{regexp.MustCompile(`^replays to the TPM's own PCR 0 \(sha1 ([0-9a-f]+)…\)$`), (*bootLog).checkSHA1PCR0},
	{regexp.MustCompile(`^enforce and monitor both say: (PCR (\d+): .+)$`), (*bootLog).checkReplayMismatch},
}

// checkLog checks an event log against each of the row's semicolon-separated expectations.
func checkLog(dir string, row listRow) error {
	log, err := readBootLog(filepath.Join(dir, row["file"]))
	if err != nil {
		return err
	}
	for text := range strings.SplitSeq(row["expected"], "; ") {
		i := slices.IndexFunc(expectations, func(s expectation) bool { return s.pattern.MatchString(text) })
		if i < 0 {
			return fmt.Errorf("no check for %q", text)
		}
		if err := expectations[i].check(log, expectations[i].pattern.FindStringSubmatch(text)); err != nil {
			return fmt.Errorf("expected %q: %w", text, err)
		}
	}
	return log.checkSignedBoot()
}

// checkSignedBoot requires that boot = "signed" can be enforced unless Secure Boot is off.
func (b *bootLog) checkSignedBoot() error {
	selection := signedboot.Widen(pcrSelection)
	values := make([][]byte, len(selection.PCRs))
	for i, pcr := range selection.PCRs {
		values[i], _ = b.log.Replay(pcr)
	}
	if facts := signedboot.Observe(selection, values, b.raw); facts.Unreadable {
		return fmt.Errorf("signed boot: %s", facts.Problem)
	}
	return nil
}

// A bootLog is a parsed event log with the PCR values that result from replaying it.
type bootLog struct {
	path      string
	raw       []byte
	log       *eventlog.Log
	pcrValues [][]byte
}

func readBootLog(path string) (*bootLog, error) {
	raw, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	return replayLog(path, raw)
}

func replayLog(path string, raw []byte) (*bootLog, error) {
	log, err := eventlog.Parse(raw, pcrSelection.Bank)
	if err != nil {
		return nil, err
	}
	b := &bootLog{path: path, raw: raw, log: log}
	for _, pcr := range pcrSelection.PCRs {
		value, _ := log.Replay(pcr)
		b.pcrValues = append(b.pcrValues, value)
	}
	return b, nil
}

func (b *bootLog) digest() [sha256.Size]byte { return sha256.Sum256(slices.Concat(b.pcrValues...)) }

func (b *bootLog) state() (*bootpolicy.State, error) {
	return bootpolicy.Observe(pcrSelection, b.pcrValues, b.digest(), b.raw)
}

func (b *bootLog) checkSecureBoot(match []string) error {
	state, err := b.state()
	if err == nil && string(state.SecureBoot) != match[1] {
		err = fmt.Errorf("it is %s (%s)", state.SecureBoot, state.SecureBootReason)
	}
	return err
}

// checkSecureBootMatchesLog finds the SecureBoot variable with a simple byte search for its name,
// and checks that package bootpolicy reports the same state.
func (b *bootLog) checkSecureBootMatchesLog([]string) error {
	name := []byte("S\x00e\x00c\x00u\x00r\x00e\x00B\x00o\x00o\x00t\x00")
	for e := range b.log.Events() {
		if _, value, found := bytes.Cut(e.Data, name); found && e.PCR == 7 {
			return b.checkSecureBoot([]string{"", map[string]string{"\x01": "on", "\x00": "off", "": "off"}[string(value)]})
		}
	}
	return errors.New("the log does not have the variable SecureBoot")
}

func (b *bootLog) checkOwnBaseline([]string) error { return b.checkComponents(b) }

func (b *bootLog) checkComponents(baseline *bootLog) error {
	verdict, err := b.evaluate(bootpolicy.Policy{PCRValues: bootpolicy.Off, SecureBoot: bootpolicy.Off, SecureBootKeys: bootpolicy.Off, BootComponents: bootpolicy.Enforce}, baseline)
	if err != nil {
		return err
	}
	return verdict.Err()
}

// checkChangedDiskGUID simulates booting from a clone of the disk, and checks that the boot still
// satisfies the baseline. The disk GUID is at offset 56 of the GPT header.
func (b *bootLog) checkChangedDiskGUID(match []string) error {
	raw := bytes.Clone(b.raw)
	for e := range b.log.Events() {
		if strconv.Itoa(e.Index) != match[1] {
			continue
		}
		table := bytes.Clone(e.Data)
		if !bytes.HasPrefix(table, []byte("EFI PART")) {
			return errors.New("it is no partition table")
		}
		table[56]++
		sum := sha256.Sum256(table)
		raw = bytes.Replace(bytes.Replace(raw, e.Data, table, 1), e.Digest, sum[:], 1)
	}
	changed, err := replayLog(b.path, raw)
	if err == nil && changed.digest() == b.digest() {
		err = errors.New("no PCR has changed")
	}
	if err != nil {
		return err
	}
	return changed.checkComponents(b)
}

func (b *bootLog) checkNetworkBoot([]string) error {
	state, err := b.state()
	if err != nil {
		return err
	}
	var names []string
	for _, c := range state.Components {
		names = append(names, c.Name)
	}
	if !slices.ContainsFunc(names, func(name string) bool { return strings.HasPrefix(name, "network boot") }) {
		return fmt.Errorf("components are %q", names)
	}
	return nil
}

// checkAgainstBaseline evaluates this boot against a baseline from another log, and checks the
// message that an operator would see.
func (b *bootLog) checkAgainstBaseline(match []string) error {
	paths, err := filepath.Glob(filepath.Join(filepath.Dir(b.path), "*"+match[1]+".bin"))
	if err != nil || len(paths) != 1 {
		return fmt.Errorf("%d logs of that name, %w", len(paths), err)
	}
	baseline, err := readBootLog(paths[0])
	if err != nil {
		return err
	}
	verdict, err := b.evaluate(bootpolicy.Policy{PCRValues: bootpolicy.Enforce, SecureBoot: bootpolicy.Off, SecureBootKeys: bootpolicy.Off, BootComponents: bootpolicy.Off}, baseline)
	if err != nil {
		return err
	}
	return checkFinding(verdict, match[2])
}

// evaluate applies policy to this boot, with another boot as the only baseline.
func (b *bootLog) evaluate(policy bootpolicy.Policy, baseline *bootLog) (*bootpolicy.Verdict, error) {
	baselineState, err := baseline.state()
	if err != nil {
		return nil, err
	}
	state, err := b.state()
	if err != nil {
		return nil, err
	}
	policy.Baselines = []bootpolicy.Baseline{{Entries: []bootpolicy.Entry{{State: *baselineState}}}}
	return policy.Evaluate(state, time.Now()), nil
}

func checkFinding(verdict *bootpolicy.Verdict, want string) error {
	var findings []string
	for _, f := range verdict.Findings {
		findings = append(findings, f.Text)
	}
	if !slices.ContainsFunc(findings, func(text string) bool { return strings.Contains(text, want) }) {
		return fmt.Errorf("the verdict says %q", findings)
	}
	return nil
}

// checkSHA1PCR0 replays PCR 0 in the SHA-1 bank and compares the result with the machine's known
// value. The parsed log has only SHA-256 digests, so the SHA-1 digests are read from the raw log.
// There, each directly precedes the event's SHA-256 digest.
func (b *bootLog) checkSHA1PCR0(match []string) error {
	value := make([]byte, sha1.Size)
	value[sha1.Size-1] = b.log.Locality()
	rest := b.raw
	for e := range b.log.Events() {
		if e.PCR != 0 || !e.Extends() {
			continue
		}
		before, after, _ := bytes.Cut(rest, e.Digest)
		end := len(before) - 2 // skip the algorithm ID of the SHA-256 digest
		if end < sha1.Size {
			return errors.New("no SHA-1 digests")
		}
		sum := sha1.Sum(append(value, before[end-sha1.Size:end]...)) //nolint:gosec // this PCR bank uses SHA-1
		value = sum[:]
		rest = after
	}
	if got := hex.EncodeToString(value); !strings.HasPrefix(got, match[1]) {
		return fmt.Errorf("it is %s", got)
	}
	return nil
}

// checkReplayMismatch sets a PCR to a value that differs from the replayed log. It checks that both
// enforce mode and monitor mode report the expected reason.
func (b *bootLog) checkReplayMismatch(match []string) error {
	pcr, err := strconv.Atoi(match[2])
	if err != nil {
		return err
	}
	i := slices.Index(pcrSelection.PCRs, pcr)
	if i < 0 {
		return fmt.Errorf("PCR %d is not among those of the log", pcr)
	}
	b.pcrValues[i] = make([]byte, sha256.Size)
	_, replayErr := b.state()
	if replayErr == nil || !strings.Contains(replayErr.Error(), match[1]) {
		return fmt.Errorf("enforce says %w", replayErr)
	}
	state, err := bootpolicy.ObserveIgnoringLog(pcrSelection, b.pcrValues, b.digest(), replayErr)
	if err != nil {
		return err
	}
	return checkFinding((&bootpolicy.Policy{SecureBoot: bootpolicy.Monitor}).Evaluate(state, time.Now()), match[1])
}
