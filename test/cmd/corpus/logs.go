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
)

var selection = attest.Selection{Bank: "sha256", PCRs: []int{0, 1, 2, 3, 4, 5, 6, 7}}

// A statement is something that can be expected of an event log.
type statement struct {
	words *regexp.Regexp
	holds func(log *measured, match []string) error
}

var statements = []statement{
	{regexp.MustCompile(`^Secure Boot (on|off|unknown)$`), (*measured).secureBoot},
	{regexp.MustCompile(`^Secure Boot as in the log$`), (*measured).secureBootAsLogged},
	{regexp.MustCompile(`^boot_components: fulfils a baseline made from itself`), (*measured).fulfilsItsOwn},
	{regexp.MustCompile(`^boot_components: still fulfils its baseline when only the disk's GUID \(event (\d+), partition table\) changes$`), (*measured).fulfilsWithAnotherDisk},
	{regexp.MustCompile(`^network boot named as such$`), (*measured).networkBoot},
	{regexp.MustCompile(`^against (\S+): (.+)$`), (*measured).against},
	{regexp.MustCompile(`^replays to the TPM's own PCR 0 \(sha1 ([0-9a-f]+)…\)$`), (*measured).sha1PCR0},
	{regexp.MustCompile(`^enforce and monitor both say: (PCR (\d+): .+)$`), (*measured).saysWhy},
}

// checkLog has the event log of a machine say what it is expected to.
func checkLog(folder string, row entry) error {
	log, err := readMeasured(filepath.Join(folder, row["file"]))
	if err != nil {
		return err
	}
	for words := range strings.SplitSeq(row["expected"], "; ") {
		i := slices.IndexFunc(statements, func(s statement) bool { return s.words.MatchString(words) })
		if i < 0 {
			return fmt.Errorf("no check for %q", words)
		}
		if err := statements[i].holds(log, statements[i].words.FindStringSubmatch(words)); err != nil {
			return fmt.Errorf("expected %q: %w", words, err)
		}
	}
	return nil
}

// measured is an event log with the values that a TPM has after it.
type measured struct {
	path   string
	raw    []byte
	log    *eventlog.Log
	values [][]byte
}

func readMeasured(path string) (*measured, error) {
	raw, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	return measure(path, raw)
}

func measure(path string, raw []byte) (*measured, error) {
	log, err := eventlog.Parse(raw, selection.Bank)
	if err != nil {
		return nil, err
	}
	m := &measured{path: path, raw: raw, log: log}
	for _, pcr := range selection.PCRs {
		value, _ := log.Replay(pcr)
		m.values = append(m.values, value)
	}
	return m, nil
}

func (m *measured) digest() [sha256.Size]byte { return sha256.Sum256(slices.Concat(m.values...)) }

func (m *measured) state() (*bootpolicy.State, error) {
	return bootpolicy.Observe(selection, m.values, m.digest(), m.raw)
}

func (m *measured) secureBoot(match []string) error {
	state, err := m.state()
	if err == nil && string(state.SecureBoot) != match[1] {
		err = fmt.Errorf("it is %s (%s)", state.SecureBoot, state.SecureBootReason)
	}
	return err
}

// secureBootAsLogged looks for the variable by its name alone.
func (m *measured) secureBootAsLogged([]string) error {
	name := []byte("S\x00e\x00c\x00u\x00r\x00e\x00B\x00o\x00o\x00t\x00")
	for e := range m.log.Events() {
		if _, value, found := bytes.Cut(e.Data, name); found && e.PCR == 7 {
			return m.secureBoot([]string{"", map[string]string{"\x01": "on", "\x00": "off", "": "off"}[string(value)]})
		}
	}
	return errors.New("the log does not have the variable SecureBoot")
}

func (m *measured) fulfilsItsOwn([]string) error { return m.fulfils(m) }

func (m *measured) fulfils(other *measured) error {
	v, err := m.judge(bootpolicy.Policy{PCRValues: bootpolicy.Off, SecureBoot: bootpolicy.Off, SecureBootKeys: bootpolicy.Off, BootComponents: bootpolicy.Enforce}, other)
	if err != nil {
		return err
	}
	return v.Err()
}

// fulfilsWithAnotherDisk boots the machine from a copy of its disk, as it were: the header of
// the partition table has the disk's GUID behind 56 bytes.
func (m *measured) fulfilsWithAnotherDisk(match []string) error {
	raw := bytes.Clone(m.raw)
	for e := range m.log.Events() {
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
	other, err := measure(m.path, raw)
	if err == nil && other.digest() == m.digest() {
		err = errors.New("no PCR has changed")
	}
	if err != nil {
		return err
	}
	return other.fulfils(m)
}

func (m *measured) networkBoot([]string) error {
	state, err := m.state()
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

// against is what an operator reads when this boot comes after another log's.
func (m *measured) against(match []string) error {
	paths, err := filepath.Glob(filepath.Join(filepath.Dir(m.path), "*"+match[1]+".bin"))
	if err != nil || len(paths) != 1 {
		return fmt.Errorf("%d logs of that name, %w", len(paths), err)
	}
	other, err := readMeasured(paths[0])
	if err != nil {
		return err
	}
	v, err := m.judge(bootpolicy.Policy{PCRValues: bootpolicy.Enforce, SecureBoot: bootpolicy.Off, SecureBootKeys: bootpolicy.Off, BootComponents: bootpolicy.Off}, other)
	if err != nil {
		return err
	}
	return says(v, match[2])
}

// judge judges this boot by a baseline that was made of another.
func (m *measured) judge(policy bootpolicy.Policy, other *measured) (*bootpolicy.Verdict, error) {
	before, err := other.state()
	if err != nil {
		return nil, err
	}
	now, err := m.state()
	if err != nil {
		return nil, err
	}
	policy.Baselines = []bootpolicy.Baseline{{Entries: []bootpolicy.Entry{{State: *before}}}}
	return policy.Judge(now, time.Now()), nil
}

func says(v *bootpolicy.Verdict, words string) error {
	var texts []string
	for _, f := range v.Findings {
		texts = append(texts, f.Text)
	}
	if !slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(text, words) }) {
		return fmt.Errorf("the verdict says %q", texts)
	}
	return nil
}

// sha1PCR0 replays another bank than ours, of which the machine's value is known. Its
// digest stands before the one of our bank, which is where the event is found.
func (m *measured) sha1PCR0(match []string) error {
	value := make([]byte, sha1.Size)
	value[sha1.Size-1] = m.log.Locality()
	rest := m.raw
	for e := range m.log.Events() {
		if e.PCR != 0 || !e.Extends() {
			continue
		}
		before, behind, _ := bytes.Cut(rest, e.Digest)
		end := len(before) - 2 // the algorithm of our bank
		if end < sha1.Size {
			return errors.New("no SHA-1 digests")
		}
		sum := sha1.Sum(append(value, before[end-sha1.Size:end]...)) //nolint:gosec // the bank is what it is
		value, rest = sum[:], behind
	}
	if got := hex.EncodeToString(value); !strings.HasPrefix(got, match[1]) {
		return fmt.Errorf("it is %s", got)
	}
	return nil
}

// saysWhy has a PCR hold another value than the log explains.
func (m *measured) saysWhy(match []string) error {
	pcr, err := strconv.Atoi(match[2])
	if err != nil {
		return err
	}
	i := slices.Index(selection.PCRs, pcr)
	if i < 0 {
		return fmt.Errorf("PCR %d is not among those of the log", pcr)
	}
	m.values[i] = make([]byte, sha256.Size)
	_, refused := m.state()
	if refused == nil || !strings.Contains(refused.Error(), match[1]) {
		return fmt.Errorf("enforce says %w", refused)
	}
	state, err := bootpolicy.Unexplained(selection, m.values, m.digest(), refused)
	if err != nil {
		return err
	}
	return says((&bootpolicy.Policy{SecureBoot: bootpolicy.Monitor}).Judge(state, time.Now()), match[1])
}
