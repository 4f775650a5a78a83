// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
)

// maxChallengeAge is how long a challenge can be answered.
const maxChallengeAge = 60 * time.Second

// challengeSealer seals what one backend needs to remember between challenge and
// login into the challenge itself, so that strangers cost no memory. Its key
// lives as long as the backend: a challenge is good in one process and on one
// mount only, and after a fail-over the host asks again.
type challengeSealer struct {
	mountUUID string
	now       func() time.Duration // since some moment, monotonic

	mu     sync.RWMutex
	aead   cipher.AEAD // nil once dropped
	window *replayWindow
}

// challengeState is what a challenge holds.
type challengeState struct {
	kind             attest.Kind
	roleNameHash     [sha256.Size]byte // of the name
	roleHash         [sha256.Size]byte // of the role as stored
	configHash       [sha256.Size]byte // of the mount's configuration as stored
	tpmHash          [sha256.Size]byte // the TPM ID without its prefix
	ekCertHash       [sha256.Size]byte // zero: none
	ekCertMirrorHash [sha256.Size]byte // its other hash, see [verify.EK]; zero: none
	issuerSerialHash [sha256.Size]byte // of the EK certificate
	ekClass          attest.EKClass
	akX, akY         [32]byte
	secret           [attest.SecretSize]byte
	selection        attest.Selection
	issuedAt         time.Duration
}

func (s *challengeState) tpmID() attest.TPMID {
	return attest.TPMID("sha256-" + hex.EncodeToString(s.tpmHash[:]))
}

func newChallengeSealer(random io.Reader, mountUUID string, now func() time.Duration) (*challengeSealer, error) {
	key := make([]byte, 32)
	if _, err := io.ReadFull(random, key); err != nil {
		return nil, fmt.Errorf("make challenge key: %w", err)
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, fmt.Errorf("make challenge key: %w", err)
	}
	aead, err := cipher.NewGCM(block)
	if err != nil {
		return nil, fmt.Errorf("make challenge key: %w", err)
	}
	return &challengeSealer{mountUUID: mountUUID, now: now, aead: aead, window: new(replayWindow)}, nil
}

// destroyKey forgets the key: no challenge of this object can be answered any more.
func (c *challengeSealer) destroyKey() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.aead = nil
}

func (c *challengeSealer) currentAEAD() cipher.AEAD {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.aead
}

// associatedData ties a challenge to its purpose and mount.
func (c *challengeSealer) associatedData() []byte {
	return []byte("omen/1/challenge\x00" + c.mountUUID)
}

// gcmNonce is the counter: unique under one key, because the key dies with the
// object that counts.
func gcmNonce(counter uint64) []byte {
	return binary.BigEndian.AppendUint64(make([]byte, 4, 12), counter)
}

// The plaintext of a challenge, of fixed length: version, kind, issue time,
// counter, nine hashes and coordinates, the secret, the class of the EK, and the
// PCR selection as bank and bitmap. In front of it, in the clear, the counter; behind it the tag.
const (
	plaintextSize = 1 + 1 + 8 + 8 + 9*32 + attest.SecretSize + 1 + 2 + 3
	sealedSize    = 8 + plaintextSize + 16
)

// seal makes the challenge that holds s.
func (c *challengeSealer) seal(s *challengeState) ([]byte, error) {
	aead := c.currentAEAD()
	if aead == nil {
		return nil, attest.Refuse(attest.RuleInternal, "mount was removed")
	}
	counter := c.window.issue()
	plaintext := append(make([]byte, 0, plaintextSize), attest.Version, encodeKind(s.kind))
	plaintext = binary.BigEndian.AppendUint64(plaintext, uint64(c.now()))
	plaintext = binary.BigEndian.AppendUint64(plaintext, counter)
	for _, part := range [][]byte{
		s.roleNameHash[:], s.roleHash[:], s.configHash[:], s.tpmHash[:], s.ekCertHash[:], s.ekCertMirrorHash[:], s.issuerSerialHash[:], s.akX[:], s.akY[:], s.secret[:],
	} {
		plaintext = append(plaintext, part...)
	}
	plaintext = append(plaintext, byte(slices.Index(ekClassCodes, s.ekClass)))
	plaintext = binary.BigEndian.AppendUint16(plaintext, uint16(s.selection.Algorithm()))
	bitmap := s.selection.Bitmap()
	plaintext = append(plaintext, bitmap[:]...)
	return aead.Seal(binary.BigEndian.AppendUint64(nil, counter), gcmNonce(counter), plaintext, c.associatedData()), nil
}

// peek opens a challenge and spends nothing.
func (c *challengeSealer) peek(token []byte, role string) (*challengeState, error) {
	s, _, err := c.unseal(token, role)
	return s, err
}

// consume opens a challenge for the one login it is good for. Whatever happens
// next, it cannot be opened again.
func (c *challengeSealer) consume(token []byte, role string) (*challengeState, error) {
	s, counter, err := c.unseal(token, role)
	if err != nil {
		return nil, err
	}
	if !c.window.consume(counter) {
		return nil, attest.Refuse(attest.RuleFreshness, "challenge was already used, or too many were issued since")
	}
	return s, nil
}

func (c *challengeSealer) unseal(token []byte, role string) (*challengeState, uint64, error) {
	if len(token) != sealedSize {
		return nil, 0, attest.Refuse(attest.RuleChallenge, "challenge has %d bytes", len(token))
	}
	aead := c.currentAEAD()
	if aead == nil {
		return nil, 0, attest.Refuse(attest.RuleChallenge, "mount was removed")
	}
	counter := binary.BigEndian.Uint64(token)
	plaintext, err := aead.Open(nil, gcmNonce(counter), token[8:], c.associatedData())
	if err != nil {
		return nil, 0, attest.Refuse(attest.RuleChallenge, "challenge was issued by another mount or before a restart or fail-over")
	}
	s := parseChallengeState(plaintext, counter)
	if s == nil || s.roleNameHash != sha256.Sum256([]byte(role)) {
		return nil, 0, attest.Refuse(attest.RuleChallenge, "challenge was issued for another role or protocol version")
	}
	if age := c.now() - s.issuedAt; age < 0 || age > maxChallengeAge {
		return nil, 0, attest.Refuse(attest.RuleFreshness, "challenge expired: it is %s old", age)
	}
	return s, counter, nil
}

// parseChallengeState reads a plaintext of plaintextSize bytes that we sealed.
func parseChallengeState(plaintext []byte, counter uint64) *challengeState {
	s := &challengeState{kind: decodeKind(plaintext[1])}
	if plaintext[0] != attest.Version || s.kind == "" || binary.BigEndian.Uint64(plaintext[10:]) != counter {
		return nil
	}
	s.issuedAt = time.Duration(binary.BigEndian.Uint64(plaintext[2:]))
	rest := plaintext[18:]
	for _, part := range []*[32]byte{&s.roleNameHash, &s.roleHash, &s.configHash, &s.tpmHash, &s.ekCertHash, &s.ekCertMirrorHash, &s.issuerSerialHash, &s.akX, &s.akY, &s.secret} {
		copy(part[:], rest)
		rest = rest[32:]
	}
	if int(rest[0]) >= len(ekClassCodes) {
		return nil
	}
	s.ekClass, rest = ekClassCodes[rest[0]], rest[1:]
	s.selection.Bank = "sha256"
	if tpm2.TPMAlgID(binary.BigEndian.Uint16(rest)) == tpm2.TPMAlgSHA384 {
		s.selection.Bank = "sha384"
	}
	for pcr := range attest.MaxPCR + 1 {
		if rest[2+pcr/8]&(1<<(pcr%8)) != 0 {
			s.selection.PCRs = append(s.selection.PCRs, pcr)
		}
	}
	return s
}

// ekClassCodes gives each class of EK a number.
var ekClassCodes = []attest.EKClass{attest.ClassHardware, attest.ClassFirmware, attest.ClassVirtual, attest.ClassUncertified}

func encodeKind(k attest.Kind) byte {
	if k == attest.KindActivate {
		return 1
	}
	return 2
}

func decodeKind(b byte) attest.Kind {
	switch b {
	case 1:
		return attest.KindActivate
	case 2:
		return attest.KindKnown
	default:
		return ""
	}
}
