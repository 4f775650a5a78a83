// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/internal/util/safefs"
)

const (
	copyVersion = 1       // of the file's form
	maxCopy     = 1 << 20 // bytes; JSON takes up to six for one of a value
	keySize     = 32      // AES-256
)

// A sealedCopy is the file that keeps a secret over a reboot. Each secret has its own, so that one
// is removed or kept without the TPM and without the values of the others.
type sealedCopy struct {
	Version int       `json:"version"`
	Key     sealedKey `json:"key"`
	Content []byte    `json:"content"` // a copyContent under AES-256-GCM, with the secret's name as additional data
}

// A sealedKey is a key that this TPM alone gives back, in one of these states. Secrets that are
// sealed together share it, so that a boot needs the TPM only a few times.
type sealedKey struct {
	Bank    tpm2.TPMAlgID `json:"bank,omitempty"`
	PCRs    []int         `json:"pcrs,omitempty"`
	States  [][][]byte    `json:"states,omitempty"`
	Public  []byte        `json:"public"`
	Private []byte        `json:"private"`
}

// copyContent has the numbers of the owner too: early in a boot, no directory service answers.
type copyContent struct {
	Owner  string         `json:"owner"`
	UID    int            `json:"uid"`
	GID    int            `json:"gid"`
	Values map[string]any `json:"values"`
}

var errCopy = errors.New("its sealed copy is damaged")

func (h heldSecret) encode() []byte {
	content := copyContent{Owner: h.Owner, UID: h.uid, GID: h.gid, Values: h.values.Encode()}
	text, _ := json.Marshal(content) //nolint:errcheck // texts and numbers
	return text
}

// sealedDigest ties a value and [seal] to the file that was made of them. It shows without the TPM
// that a copy is up to date. It is never written to a disk, where it would let others guess a value.
// It returns "" if the copy cannot be read.
func (a *Agent) sealedDigest(h heldSecret) string {
	file, err := safefs.ReadFile(a.copyPath(h.Name), maxCopy)
	if err != nil {
		return ""
	}
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(h.encode(), "%v%x", a.config.Seal, sha256.Sum256(file))))
}

func newAEAD(key []byte) (cipher.AEAD, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// A sealer stores the secrets of one login. It seals at most one key.
type sealer struct {
	*renewal
	key  sealedKey
	aead cipher.AEAD // nil before the first secret is sealed
	err  error       // of that
	open *unsealer
}

// keep stores a value. The copy comes first: after a crash, the files are completed from it. The
// files are written even if the TPM seals nothing.
func (s *sealer) keep(ctx context.Context, secret *config.Secret, values bao.Values) error {
	a := s.agent
	h, err := a.hold(ctx, secret, values)
	if err != nil {
		return at(StepInstall, "", err)
	}
	digest := a.sealedDigest(h)
	note, _, _ := a.note(h.Name) // without a note, the value is sealed again
	var sealErr error
	if s.renews || digest == "" || note.Sealed != digest {
		digest = ""
		sealErr = s.sealCopy(ctx, h)
		if sealErr == nil {
			digest = a.sealedDigest(h)
		}
	}
	writeErr := a.writeSecret(h, digest, true)
	if writeErr == nil {
		writeErr = a.checkReader(ctx, h)
	}
	writeErr = at(StepInstall, "", writeErr)
	return cmp.Or(writeErr, sealErr)
}

// keepLast seals the last value again if this is a renewal, so that it follows announcements too.
// It takes the value from the copy: the files are their owner's, who may have changed them.
func (s *sealer) keepLast(ctx context.Context, secret *config.Secret) error {
	if !s.renews || !mayExist(s.agent.copyPath(secret.Name)) {
		return nil
	}
	s.open = cmp.Or(s.open, &unsealer{agent: s.agent, prover: s.prover})
	h, err := s.open.read(ctx, secret)
	if err != nil {
		return err
	}
	return s.sealCopy(ctx, h)
}

func (s *sealer) sealCopy(ctx context.Context, h heldSecret) error {
	if s.aead == nil && s.err == nil {
		s.err = s.newKey(ctx)
	}
	if s.err != nil {
		return &StepError{Step: StepKey, Err: fmt.Errorf("cannot seal it for a reboot: %w", s.err)}
	}
	content := s.aead.Seal(nil, nil, h.encode(), []byte(h.Name)) //nolint:gosec // this AEAD draws its own nonce
	text, err := json.Marshal(sealedCopy{Version: copyVersion, Key: s.key, Content: content})
	if err == nil {
		err = s.agent.changeCopies(func(dir *safefs.Dir) error {
			return dir.ReplaceBy(dir, unfinished, safefs.File{Name: h.Name, Mode: 0o600, UID: os.Geteuid(), GID: os.Getegid(), Content: append(text, '\n')})
		})
	}
	if err != nil {
		return &StepError{Step: StepKey, Err: fmt.Errorf("cannot store it for a reboot: %w", err)}
	}
	return nil
}

// newKey makes a key, and has the TPM seal it as it does the keys of certificates.
func (s *sealer) newKey(ctx context.Context) error {
	key := make([]byte, keySize)
	defer clear(key)
	_, _ = rand.Read(key) // it never fails
	policy, err := s.policy(ctx)
	if err != nil {
		return err
	}
	err = s.retryWithNewRoot(ctx, func() error {
		storage, err := s.prover.Storage(ctx)
		if err != nil {
			return err
		}
		blob, err := storage.Seal(ctx, key, policy)
		s.key = sealedKey{Bank: policy.Bank, PCRs: policy.PCRs, States: policy.States, Public: blob.Public, Private: blob.Private}
		return err
	})
	if err == nil {
		err = s.prover.Accepted() // the key that logged in has vouched for a new root
	}
	if err == nil {
		s.aead, err = newAEAD(key)
	}
	return err
}

// changeCopies changes the folder of the copies, and waits until the disk has the change.
func (a *Agent) changeCopies(change func(*safefs.Dir) error) error {
	dir, err := safefs.Open("/", a.copyPath(""))
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := change(dir); err != nil {
		return err
	}
	return dir.Sync()
}

func (a *Agent) removeCopy(name string) error {
	return safefs.IgnoreAbsent(a.changeCopies(func(dir *safefs.Dir) error {
		return each([]string{name, unfinished}, dir.Remove)
	}))
}

// copyPath returns the file of a secret's sealed copy, or for "" the folder of all.
func (a *Agent) copyPath(name string) string {
	return filepath.Join(a.tpm.StateDir, copiesName, name)
}

// An unsealer opens sealed copies. It asks the TPM once for each key.
type unsealer struct {
	agent  *Agent
	prover *host.Prover
	keys   map[string]cipher.AEAD // by the private part
}

// restore writes the files of a secret from its copy. The service is told if that is late, or not
// the first time since the boot.
func (u *unsealer) restore(ctx context.Context, s *config.Secret, late bool) error {
	note, again, err := u.agent.note(s.Name)
	if err != nil {
		return at(StepInstall, "", err)
	}
	if note.Gone {
		return at(StepInstall, "", errors.New("it was removed, so its sealed copy is not used"))
	}
	h, err := u.read(ctx, s)
	if err != nil {
		return at(StepKey, "", err)
	}
	return at(StepInstall, "", u.agent.writeSecret(h, u.agent.sealedDigest(h), late || again))
}

func (u *unsealer) read(ctx context.Context, s *config.Secret) (heldSecret, error) {
	sealed, err := readCopy(u.agent.copyPath(s.Name))
	if err != nil {
		return heldSecret{}, err
	}
	aead, err := u.key(ctx, sealed.Key)
	if err != nil {
		return heldSecret{}, err
	}
	var content copyContent
	text, err := aead.Open(nil, nil, sealed.Content, []byte(s.Name))
	if err != nil || json.Unmarshal(text, &content) != nil {
		return heldSecret{}, errCopy
	}
	values, err := bao.NewValues(content.Values)
	if err != nil {
		return heldSecret{}, errCopy
	}
	if content.Owner != s.Owner {
		return u.agent.hold(ctx, s, values)
	}
	return heldSecret{s, values, content.UID, content.GID}, nil
}

func readCopy(path string) (sealed sealedCopy, err error) {
	text, err := safefs.ReadFile(path, maxCopy)
	if err != nil {
		return sealed, err
	}
	switch err := json.Unmarshal(text, &sealed); {
	case sealed.Version > copyVersion:
		return sealed, fmt.Errorf("its sealed copy was written by a later version, in form %d", sealed.Version)
	case err != nil, sealed.Version != copyVersion, sealed.Key.policy().Check() != nil, len(sealed.Key.Public)+len(sealed.Key.Private) > 2<<10:
		return sealed, errCopy
	}
	return sealed, nil
}

func (k sealedKey) policy() tpm.SealPolicy {
	return tpm.SealPolicy{Bank: k.Bank, PCRs: k.PCRs, States: k.States}
}

func (u *unsealer) key(ctx context.Context, sealed sealedKey) (cipher.AEAD, error) {
	if known := u.keys[string(sealed.Private)]; known != nil {
		return known, nil
	}
	storage, err := u.prover.RecordedStorage(ctx)
	if err != nil {
		return nil, err
	}
	key, err := storage.Unseal(ctx, tpm.Blob{Public: sealed.Public, Private: sealed.Private}, sealed.policy())
	if err != nil {
		return nil, explainMoved(ctx, u.prover, sealed.policy(), err)
	}
	defer clear(key)
	aead, err := newAEAD(key)
	put(&u.keys, string(sealed.Private), aead)
	return aead, err
}
