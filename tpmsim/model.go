// SPDX-License-Identifier: Apache-2.0

package tpmsim

import (
	"encoding/binary"
	"slices"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"
)

// HierarchyAuth is the hierarchy password that is used if a [Model] sets OwnerAuth or
// EndorsementAuth.
const HierarchyAuth = "a password"

// StartModel is like [Start], but starts a TPM that has the limits of a real model, and returns its
// device name. The TPM has three object slots, which is the minimum among the models. Commands are
// not delayed; instead, observe is called with the time that each command would take on the real
// TPM. A command that the model lacks fails with the code 0xB0143, as it does on /dev/tpmrm0.
func StartModel(t testing.TB, model Model, observe func(time.Duration)) (device string) {
	t.Helper()
	sim := Start(t)
	fatalOnError(t, model.prepare(sim))
	return sim.Interpose(t, func(command []byte) []byte {
		if code := model.errorCodeFor(command); code != 0 {
			return Refusal(code)
		}
		observe(model.duration(command))
		return nil
	})
}

// prepare configures sim to match the measured TPMs of this model.
func (m Model) prepare(sim *TPM) error {
	if m.Banks != nil {
		if err := sim.Allocate(m.Banks...); err != nil {
			return err
		}
	}
	if !m.KeepsEK {
		for _, handle := range []tpm2.TPMHandle{0x81010001, 0x81010016} {
			if err := sim.Evict(handle); err != nil {
				return err
			}
		}
	}
	if m.KeepsSRK { // an RSA SRK, as Windows creates it
		if _, err := sim.Persist(tpm2.TPMRHOwner, 0x81000001, tpm2.RSASRKTemplate); err != nil {
			return err
		}
	}
	if m.LockedOut {
		if err := sim.LockOut(); err != nil {
			return err
		}
	}
	if m.OwnerAuth {
		if err := sim.SetAuth(tpm2.TPMRHOwner, HierarchyAuth); err != nil {
			return err
		}
	}
	if m.EndorsementAuth {
		return sim.SetAuth(tpm2.TPMRHEndorsement, HierarchyAuth)
	}
	return nil
}

// optionalCommands names the commands that some TPMs do not implement.
var optionalCommands = map[tpm2.TPMCC]string{
	tpm2.TPMCCCreateLoaded: "CreateLoaded", tpm2.TPMCCECDHZGen: "ECDH_ZGen", tpm2.TPMCCEncryptDecrypt2: "EncryptDecrypt2",
	tpm2.TPMCCGetTime: "GetTime", 0x155: "HMAC", tpm2.TPMCCNVCertify: "NV_Certify",
}

// resourceManagerLayer marks a response code that comes from the kernel (TSS2_RESMGR_TPM_RC_LAYER).
const resourceManagerLayer = 11 << 16

// errorCodeFor returns the response code with which the model would reject command, or 0 if the
// model accepts it.
func (m Model) errorCodeFor(command []byte) uint32 {
	code := commandCode(command)
	// The size limit does not apply to TPM2_ContextLoad. A real TPM always accepts its own saved
	// contexts, but swtpm's contexts are larger.
	tooLong := m.MaxCommand != 0 && len(command) > m.MaxCommand && code != tpm2.TPMCCContextLoad
	switch {
	case slices.Contains(m.Lacks, optionalCommands[code]):
		// The kernel knows the TPM's list of commands, and responds in the TPM's place.
		return resourceManagerLayer | uint32(tpm2.TPMRCCommandCode)
	case tooLong:
		return uint32(tpm2.TPMRCCommandSize)
	case code == tpm2.TPMCCNVRead && m.MaxNVRead != 0 && int(binary.BigEndian.Uint16(command[len(command)-4:])) > m.MaxNVRead:
		return 0x1c4 // TPM_RC_VALUE for the first parameter
	case slices.Contains(m.Lacks, "P-256") && isCreateCommand(code) && requestedKeyType(command) == tpm2.TPMAlgECC:
		return 0x2ca // TPM_RC_TYPE for the second parameter
	}
	return 0
}

// duration returns the worst-case time that the model takes for command, or 0 if that was not
// measured.
func (m Model) duration(command []byte) time.Duration {
	code := commandCode(command)
	switch {
	case isCreateCommand(code) && requestedKeyType(command) == tpm2.TPMAlgRSA:
		return m.RSAKey
	case isCreateCommand(code), code == tpm2.TPMCCCreateLoaded:
		return m.P256Key
	case code == tpm2.TPMCCQuote, code == tpm2.TPMCCCertify, code == tpm2.TPMCCSign:
		return m.Signature
	case code == tpm2.TPMCCActivateCredential, code == tpm2.TPMCCStartAuthSession:
		return m.Decryption
	}
	return 0
}

func commandCode(command []byte) tpm2.TPMCC { return tpm2.TPMCC(binary.BigEndian.Uint32(command[6:])) }

func isCreateCommand(code tpm2.TPMCC) bool {
	return code == tpm2.TPMCCCreatePrimary || code == tpm2.TPMCCCreate
}

// requestedKeyType returns the key type in a TPM2_CreatePrimary or TPM2_Create command. The type is
// the first field of the TPM2B_PUBLIC, which follows the handle, the authorization area and the
// TPM2B_SENSITIVE_CREATE.
func requestedKeyType(command []byte) tpm2.TPMAlgID {
	offset := 14 + 4 + int(binary.BigEndian.Uint32(command[14:]))
	offset += 2 + int(binary.BigEndian.Uint16(command[offset:]))
	return tpm2.TPMAlgID(binary.BigEndian.Uint16(command[offset+2:]))
}
