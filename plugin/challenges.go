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

// maxChallengeAge is the time that a host has to answer a challenge.
const maxChallengeAge = 60 * time.Second

// challengeSealer encrypts the server's login state into the challenge itself, so that
// unauthenticated clients consume no server memory between challenge and login.
//
// The encryption key lives only as long as the backend. A challenge is therefore valid only in one
// process and on one mount, and after a failover the host must request a new challenge.
type challengeSealer struct {
	mountUUID string
	now       func() time.Duration // monotonic time since an arbitrary start

	mu     sync.RWMutex
	aead   cipher.AEAD // nil after destroyKey
	window *replayWindow
}

// challengeState is the content of a sealed challenge.
type challengeState struct {
	kind             attest.Kind
	roleNameHash     [sha256.Size]byte // SHA-256 of the role's name
	roleHash         [sha256.Size]byte // SHA-256 of the stored role
	configHash       [sha256.Size]byte // SHA-256 of the stored configuration
	tpmHash          [sha256.Size]byte // the TPM ID without its "sha256-" prefix
	ekCertHash       [sha256.Size]byte // zero if the EK has no certificate
	ekCertMirrorHash [sha256.Size]byte // hash of the alternative ECDSA encoding; see [verify.EK.Mirror]
	issuerSerialHash [sha256.Size]byte // hash of the EK certificate's issuer key and serial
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
		return nil, fmt.Errorf("create challenge key: %w", err)
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, fmt.Errorf("create challenge key: %w", err)
	}
	aead, err := cipher.NewGCM(block)
	if err != nil {
		return nil, fmt.Errorf("create challenge key: %w", err)
	}
	return &challengeSealer{mountUUID: mountUUID, now: now, aead: aead, window: new(replayWindow)}, nil
}

// destroyKey discards the key, which invalidates all challenges that c has issued.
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

// associatedData returns the AEAD's associated data, which binds a challenge to its purpose and its
// mount.
func (c *challengeSealer) associatedData() []byte {
	return []byte("omen/1/challenge\x00" + c.mountUUID)
}

// gcmNonce derives the nonce from the challenge counter. A nonce never repeats under one key,
// because the key and the counter are created and discarded together.
func gcmNonce(counter uint64) []byte {
	return binary.BigEndian.AppendUint64(make([]byte, 4, 12), counter)
}

// Sizes of a challenge, in bytes. The plaintext holds the version, the kind, the issue time, the
// counter, seven hashes, the AK's two coordinates, the secret, the EK class, and the PCR bank and
// bitmap. A sealed challenge consists of the unencrypted counter, the ciphertext and the GCM tag.
const (
	challengePlaintextSize = 1 + 1 + 8 + 8 + 9*32 + attest.SecretSize + 1 + 2 + 3
	sealedChallengeSize    = 8 + challengePlaintextSize + 16
)

// seal encrypts s under a new counter and returns the sealed challenge.
func (c *challengeSealer) seal(s *challengeState) ([]byte, error) {
	aead := c.currentAEAD()
	if aead == nil {
		return nil, attest.Refuse(attest.RuleInternal, "mount was removed")
	}
	counter := c.window.issue()
	plaintext := append(make([]byte, 0, challengePlaintextSize), attest.Version, encodeKind(s.kind))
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

// peek decrypts and validates a challenge without consuming it.
func (c *challengeSealer) peek(token []byte, role string) (*challengeState, error) {
	s, _, err := c.unseal(token, role)
	return s, err
}

// consume decrypts and validates a challenge and marks it as used. The challenge cannot be consumed
// again, even if the login then fails.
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
	if len(token) != sealedChallengeSize {
		return nil, 0, attest.Refuse(attest.RuleChallenge, "challenge has %d bytes", len(token))
	}
	aead := c.currentAEAD()
	if aead == nil {
		return nil, 0, attest.Refuse(attest.RuleChallenge, "mount was removed")
	}
	counter := binary.BigEndian.Uint64(token)
	plaintext, err := aead.Open(nil, gcmNonce(counter), token[8:], c.associatedData())
	if err != nil {
		return nil, 0, attest.Refuse(attest.RuleChallenge, "challenge was issued by another mount or before a restart or failover")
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

// parseChallengeState decodes an authenticated plaintext of challengePlaintextSize bytes. It
// returns nil if the version, kind, counter or EK class is invalid.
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
	s.ekClass = ekClassCodes[rest[0]]
	rest = rest[1:]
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

// ekClassCodes lists the EK classes. A challenge encodes a class as its index in this list.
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
