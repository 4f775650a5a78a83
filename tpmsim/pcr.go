// SPDX-License-Identifier: Apache-2.0

package tpmsim

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/google/go-attestation/attest"
	"github.com/google/go-tpm/tpm2"
)

// banks lists the PCR banks of every simulated device.
var banks = []struct {
	logAlg attest.HashAlg
	alg    tpm2.TPMAlgID
}{
	{attest.HashSHA1, tpm2.TPMAlgSHA1},
	{attest.HashSHA256, tpm2.TPMAlgSHA256},
}

// Allocate activates only the given PCR banks (TPM_ALG_SHA1, TPM_ALG_SHA256), like a firmware setup
// menu or tpm2_pcrallocate. It reboots the TPM for the change to take effect.
func (t *TPM) Allocate(active ...tpm2.TPMAlgID) error {
	var selection tpm2.TPMLPCRSelection
	for _, bank := range banks {
		var pcrs []uint
		if slices.Contains(active, bank.alg) {
			for pcr := range uint(24) {
				pcrs = append(pcrs, pcr)
			}
		}
		selection.PCRSelections = append(selection.PCRSelections, tpm2.TPMSPCRSelection{Hash: bank.alg, PCRSelect: tpm2.PCClientCompatible.PCRs(pcrs...)})
	}
	// go-tpm does not implement TPM2_PCR_Allocate (TPM 2.0 part 3, section 22.5), so build it by
	// hand. The header includes the platform hierarchy's empty password.
	const header = "\x80\x02\x00\x00\x00\x00\x00\x00\x01\x2b\x40\x00\x00\x0c\x00\x00\x00\x09\x40\x00\x00\x09\x00\x00\x00\x00\x00"
	command := append([]byte(header), tpm2.Marshal(selection)...)
	binary.BigEndian.PutUint32(command[2:], uint32(len(command)))
	response, err := t.Send(command)
	if err != nil {
		return fmt.Errorf("allocate PCRs: %w", err)
	}
	// The first response parameter, allocationSuccess, reports whether the TPM had room for the
	// banks.
	if code := binary.BigEndian.Uint32(response[6:]); code != 0 || len(response) < 15 || response[14] != 1 {
		return fmt.Errorf("allocate PCRs: the TPM answers %x", response)
	}
	return t.Reboot()
}

// Extend extends one PCR in one bank (TPM_ALG_SHA1 or TPM_ALG_SHA256). The digest must have that
// bank's size.
func (t *TPM) Extend(pcr int, bank tpm2.TPMAlgID, digest []byte) error {
	hash, err := bank.Hash()
	if err != nil {
		return fmt.Errorf("extend PCR %d: %w", pcr, err)
	}
	if len(digest) != hash.Size() {
		return fmt.Errorf("extend PCR %d: a digest of %d bytes", pcr, len(digest))
	}
	return t.extend(pcr, []tpm2.TPMTHA{{HashAlg: bank, Digest: digest}})
}

func (t *TPM) extend(pcr int, digests []tpm2.TPMTHA) error {
	if pcr < 0 || pcr > 23 {
		return fmt.Errorf("extend PCR %d: no such PCR", pcr)
	}
	_, err := tpm2.PCRExtend{
		PCRHandle: tpm2.AuthHandle{Handle: tpm2.TPMHandle(pcr), Auth: tpm2.PasswordAuth(nil)},
		Digests:   tpm2.TPMLDigestValues{Digests: digests},
	}.Execute(t)
	if err != nil {
		return fmt.Errorf("extend PCR %d: %w", pcr, err)
	}
	return nil
}

// PCR returns the current value of one PCR in one bank.
func (t *TPM) PCR(pcr int, bank tpm2.TPMAlgID) ([]byte, error) {
	response, err := tpm2.PCRRead{PCRSelectionIn: tpm2.TPMLPCRSelection{PCRSelections: []tpm2.TPMSPCRSelection{{
		Hash: bank, PCRSelect: tpm2.PCClientCompatible.PCRs(uint(pcr)),
	}}}}.Execute(t)
	if err != nil {
		return nil, fmt.Errorf("read PCR %d: %w", pcr, err)
	}
	if len(response.PCRValues.Digests) != 1 {
		return nil, fmt.Errorf("read PCR %d: no such bank or PCR", pcr)
	}
	return response.PCRValues.Digests[0].Buffer, nil
}

// evNoAction is the event type EV_NO_ACTION in the TCG PC Client Platform Firmware Profile. Such
// events are logged, but not extended into a PCR.
const evNoAction attest.EventType = 3

// Replay simulates the boot that a firmware event log describes. The log has the format of
// binary_bios_measurements, either crypto-agile or SHA-1 only. Replay reboots the TPM at the log's
// startup locality, and extends each event into the banks that the log contains. Other banks keep
// their reset values.
func (t *TPM) Replay(log []byte) error {
	parsed, err := attest.ParseEventLog(log)
	if err != nil {
		return fmt.Errorf("replay event log: %w", err)
	}
	byBank := make([][]attest.Event, len(banks))
	for i, bank := range banks {
		byBank[i] = parsed.Events(bank.logAlg)
	}
	if err := t.reboot(startupLocality(byBank[0])); err != nil {
		return fmt.Errorf("replay event log: %w", err)
	}
	for i, event := range byBank[0] {
		if event.Type == evNoAction {
			continue
		}
		if err := t.replayEvent(event.Index, i, byBank); err != nil {
			return fmt.Errorf("replay event %d: %w", i, err)
		}
	}
	return nil
}

// replayEvent extends pcr with the digests of event i. Like firmware, it extends all banks in one
// command.
func (t *TPM) replayEvent(pcr, i int, byBank [][]attest.Event) error {
	var digests []tpm2.TPMTHA
	for j, bank := range banks {
		if digest := byBank[j][i].Digest; len(digest) != 0 {
			digests = append(digests, tpm2.TPMTHA{HashAlg: bank.alg, Digest: digest})
		}
	}
	if len(digests) == 0 {
		return errors.New("no digest of a bank this TPM has")
	}
	return t.extend(pcr, digests)
}

// startupLocality returns the locality in the log's StartupLocality event, or 0 if there is no such
// event. The event is an EV_NO_ACTION for PCR 0 that contains a signature string and one byte (TCG
// PC Client Platform Firmware Profile, section 10.4.5.3).
func startupLocality(events []attest.Event) byte {
	signature := []byte("StartupLocality\x00")
	for _, event := range events {
		if event.Type == evNoAction && len(event.Data) == len(signature)+1 && bytes.HasPrefix(event.Data, signature) {
			return event.Data[len(signature)]
		}
	}
	return 0
}
