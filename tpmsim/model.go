// SPDX-License-Identifier: Apache-2.0

package tpmsim

import (
	"encoding/binary"
	"slices"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"
)

// HierarchyAuth is the password of the hierarchies of models that have one.
const HierarchyAuth = "a password"

// StartModel is Start for a device that is like a TPM in a machine, and gives its name for the
// program under test. It has three slots for keys, as few as any of them. Nobody waits for its
// commands: took hears how long each would take there.
func StartModel(t testing.TB, model Model, took func(time.Duration)) (device string) {
	t.Helper()
	sim := Start(t)
	fatalOnError(t, model.prepare(sim))
	return sim.Interpose(t, func(command []byte) []byte {
		if refusal := model.refuse(command); refusal != 0 {
			return Refusal(refusal)
		}
		took(model.duration(command))
		return nil
	})
}

// prepare puts the TPM into the state in which machines of this model have it.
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
	if m.KeepsSRK { // Windows makes an RSA key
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

// optional are the commands that some TPMs lack.
var optional = map[tpm2.TPMCC]string{
	tpm2.TPMCCCreateLoaded: "CreateLoaded", tpm2.TPMCCECDHZGen: "ECDH_ZGen", tpm2.TPMCCEncryptDecrypt2: "EncryptDecrypt2",
	tpm2.TPMCCGetTime: "GetTime", 0x155: "HMAC", tpm2.TPMCCNVCertify: "NV_Certify",
}

// refuse gives the response code of a command that the model does not take, 0 for others.
func (m Model) refuse(command []byte) uint32 {
	code := codeOf(command)
	// A saved context is larger here than in any of the models, which take theirs.
	tooLong := m.MaxCommand != 0 && len(command) > m.MaxCommand && code != tpm2.TPMCCContextLoad
	switch {
	case slices.Contains(m.Lacks, optional[code]):
		return uint32(tpm2.TPMRCCommandCode)
	case tooLong:
		return uint32(tpm2.TPMRCCommandSize)
	case code == tpm2.TPMCCNVRead && m.MaxNVRead != 0 && int(binary.BigEndian.Uint16(command[len(command)-4:])) > m.MaxNVRead:
		return 0x1c4 // TPM_RC_VALUE of the first parameter
	case slices.Contains(m.Lacks, "P-256") && makesKey(code) && typeOfKey(command) == tpm2.TPMAlgECC:
		return 0x2ca // TPM_RC_TYPE of the second parameter
	}
	return 0
}

// duration is how long the model may need for a command.
func (m Model) duration(command []byte) time.Duration {
	switch code := codeOf(command); {
	case makesKey(code) && typeOfKey(command) == tpm2.TPMAlgRSA:
		return m.RSAKey
	case makesKey(code), code == tpm2.TPMCCCreateLoaded:
		return m.P256Key
	case code == tpm2.TPMCCQuote, code == tpm2.TPMCCCertify, code == tpm2.TPMCCSign:
		return m.Signature
	case code == tpm2.TPMCCActivateCredential, code == tpm2.TPMCCStartAuthSession:
		return m.Decryption
	}
	return 0
}

func codeOf(command []byte) tpm2.TPMCC { return tpm2.TPMCC(binary.BigEndian.Uint32(command[6:])) }

func makesKey(code tpm2.TPMCC) bool {
	return code == tpm2.TPMCCCreatePrimary || code == tpm2.TPMCCCreate
}

// typeOfKey reads the type of the key that CreatePrimary or Create is to make: behind the handle,
// the authorisation area and TPM2B_SENSITIVE_CREATE, at the beginning of TPM2B_PUBLIC.
func typeOfKey(command []byte) tpm2.TPMAlgID {
	at := 14 + 4 + int(binary.BigEndian.Uint32(command[14:]))
	at += 2 + int(binary.BigEndian.Uint16(command[at:]))
	return tpm2.TPMAlgID(binary.BigEndian.Uint16(command[at+2:]))
}
