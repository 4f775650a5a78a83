// SPDX-License-Identifier: Apache-2.0

package attacker

import (
	"bytes"
	_ "crypto/sha1" //nolint:gosec // some attacks use the SHA-1 bank
	"crypto/sha256"
	"fmt"

	goattest "github.com/google/go-attestation/attest"
	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
)

// banks lists the PCR banks that every software TPM has.
var banks = [...]tpm2.TPMAlgID{tpm2.TPMAlgSHA1, tpm2.TPMAlgSHA256, tpm2.TPMAlgSHA384}

// PCR returns the current value of a PCR. The initial value is all ones for PCRs 17 to 22, which
// belong to the dynamic root of trust, and zero for the others (PC Client Platform TPM Profile,
// 4.6.2).
func (t *TPM) PCR(bank tpm2.TPMAlgID, pcr int) []byte {
	if value, ok := t.pcrs[pcrKey{bank, pcr}]; ok {
		return value
	}
	h, err := bank.Hash()
	if err != nil {
		return nil
	}
	if pcr >= 17 && pcr <= 22 {
		return bytes.Repeat([]byte{0xff}, h.Size())
	}
	return make([]byte, h.Size())
}

// SetPCR sets a PCR to an arbitrary value.
func (t *TPM) SetPCR(bank tpm2.TPMAlgID, pcr int, value []byte) {
	if t.pcrs == nil {
		t.pcrs = map[pcrKey][]byte{}
	}
	t.pcrs[pcrKey{bank, pcr}] = bytes.Clone(value)
}

// Extend implements TPM2_PCR_Extend for a single bank (TPM 2.0 Part 3, 22.2).
func (t *TPM) Extend(bank tpm2.TPMAlgID, pcr int, digest []byte) error {
	h, err := bank.Hash()
	if err != nil {
		return err
	}
	hasher := h.New()
	hasher.Write(t.PCR(bank, pcr))
	hasher.Write(digest)
	t.SetPCR(bank, pcr, hasher.Sum(nil))
	return nil
}

// Boot resets the PCRs and extends them with the events of a recorded event log. Afterward,
// [TPM.EventLog] returns that log.
func (t *TPM) Boot(log []byte) error {
	parsed, err := goattest.ParseEventLog(log)
	if err != nil {
		return fmt.Errorf("parse event log: %w", err)
	}
	t.pcrs = nil
	t.Events = nil
	t.RawLog = log
	for _, algorithm := range parsed.Algs {
		for _, e := range parsed.Events(algorithm) {
			if err := t.replayEvent(tpm2.TPMAlgID(algorithm), e); err != nil {
				return err
			}
		}
	}
	return nil
}

func (t *TPM) replayEvent(bank tpm2.TPMAlgID, e goattest.Event) error {
	if e.Type != goattest.EventType(EventNoAction) {
		return t.Extend(bank, e.Index, e.Digest)
	}
	if locality, ok := startupLocality(e); ok {
		h, err := bank.Hash()
		if err != nil {
			return err
		}
		t.SetPCR(bank, 0, append(make([]byte, h.Size()-1), locality))
	}
	return nil
}

// startupLocality returns the locality in e if e is a StartupLocality event, which determines the
// initial value of PCR 0 (PC Client Platform Firmware Profile, 10.4.5.3).
func startupLocality(e goattest.Event) (byte, bool) {
	locality, found := bytes.CutPrefix(e.Data, []byte("StartupLocality\x00"))
	if e.Index != 0 || !found || len(locality) != 1 {
		return 0, false
	}
	return locality[0], true
}

// pcrValues returns the values of the selected PCRs, in the order of the selection.
func (t *TPM) pcrValues(s attest.Selection) [][]byte {
	list := make([][]byte, len(s.PCRs))
	for i, pcr := range s.PCRs {
		list[i] = t.PCR(s.Algorithm(), pcr)
	}
	return list
}

// Digest returns the pcrDigest of a quote by a standard AK: the SHA-256 of the concatenated values
// of the selected PCRs.
func (t *TPM) Digest(s attest.Selection) [sha256.Size]byte {
	return sha256.Sum256(bytes.Join(t.pcrValues(s), nil))
}

// hashForBank hashes data with the algorithm of bank.
func hashForBank(bank tpm2.TPMAlgID, data []byte) ([]byte, error) {
	h, err := bank.Hash()
	if err != nil {
		return nil, err
	}
	w := h.New()
	w.Write(data)
	return w.Sum(nil), nil
}
