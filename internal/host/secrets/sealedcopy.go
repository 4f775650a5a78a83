// SPDX-License-Identifier: Apache-2.0

package secrets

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
	"io/fs"
	"os"
	"path/filepath"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/internal/util/safefs"
)

const (
	copyVersion      = 1       // version of the file format
	maxCopySize      = 1 << 20 // in bytes; JSON escaping can turn one byte of a value into six
	maxSealedKeySize = 2 << 10 // in bytes, for the public and private parts together
	aesKeySize       = 32      // AES-256
)

// An Unsealer recovers keys that this host's TPM has sealed.
type Unsealer interface {
	// Unseal returns the key in blob. It fails unless the PCRs satisfy policy.
	Unseal(ctx context.Context, blob tpm.Blob, policy tpm.SealPolicy) ([]byte, error)
}

// TPM seals and unseals the keys that encrypt the sealed copies.
type TPM interface {
	Unsealer
	// Seal seals key to the current and announced PCR values, and returns the policy that it used.
	Seal(ctx context.Context, key []byte) (tpm.Blob, tpm.SealPolicy, error)
}

// A sealedCopy is the file that preserves a secret across reboots. Each secret has its own file, so
// that keeping or removing a secret needs neither the TPM nor the values of other secrets.
type sealedCopy struct {
	Version int       `json:"version"`
	Key     sealedKey `json:"key"`
	// Content is a copyContent, encrypted with AES-256-GCM. The secret's name is the additional data.
	Content []byte `json:"content"`
}

// A sealedKey is an AES key that only this TPM can unseal, and only in one of the listed PCR states.
// Secrets that are sealed together share the key, so that a boot needs few TPM commands.
type sealedKey struct {
	Bank    tpm2.TPMAlgID `json:"bank,omitempty"`
	PCRs    []int         `json:"pcrs,omitempty"`
	States  [][][]byte    `json:"states,omitempty"`
	Public  []byte        `json:"public"`
	Private []byte        `json:"private"`
}

func (k sealedKey) policy() tpm.SealPolicy {
	return tpm.SealPolicy{Bank: k.Bank, PCRs: k.PCRs, States: k.States}
}

// copyContent is the plaintext of a sealed copy. It includes the owner's UID and GID, because
// directory services are not available early in the boot.
type copyContent struct {
	Owner  string         `json:"owner"`
	UID    int            `json:"uid"`
	GID    int            `json:"gid"`
	Values map[string]any `json:"values"`
}

var errDamagedCopy = errors.New("its sealed copy is damaged")

func (v secretValue) encode() []byte {
	content := copyContent{Owner: v.Owner, UID: v.uid, GID: v.gid, Values: v.values.Encode()}
	data, _ := json.Marshal(content) //nolint:errcheck // strings and numbers always encode
	return data
}

// copyDigest returns a hash that shows, without using the TPM, whether a secret's sealed copy is up
// to date. The hash covers the value, the [seal] settings and the sealed copy. The result is "" if
// the copy cannot be read.
//
// The hash must never be written to disk, where an attacker could use it to guess the value.
func (m *Manager) copyDigest(value secretValue) string {
	file, err := safefs.ReadFile(m.copyPath(value.Name), maxCopySize)
	if err != nil {
		return ""
	}
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(value.encode(), "%v%x", m.Config.Seal, sha256.Sum256(file))))
}

func newAEAD(key []byte) (cipher.AEAD, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// A writer stores the secrets that were read during one login. It seals at most one AES key, which
// all of those secrets share.
type writer struct {
	*Manager
	tpm    TPM
	reseal bool // see Login.Reseal
	copies *copyReader

	key    sealedKey
	aead   cipher.AEAD // nil until the first secret is sealed
	keyErr error       // error from creating the key
}

func (m *Manager) newWriter(login Login) *writer {
	return &writer{Manager: m, tpm: login.TPM, reseal: login.Reseal, copies: m.newCopyReader(login.TPM)}
}

// store saves a value. It writes the sealed copy first, so that the files can be completed from the
// copy after a crash. It writes the files even if sealing fails.
func (w *writer) store(ctx context.Context, secret *config.Secret, values bao.Values) error {
	value, err := w.resolveOwner(ctx, secret, values)
	if err != nil {
		return step.Wrap(step.Install, "", err)
	}
	digest := w.copyDigest(value)
	p, _, _ := w.readProgress(value.Name) // on error, p is zero and the value is sealed again
	var sealErr error
	if w.reseal || digest == "" || p.CopyDigest != digest {
		digest = ""
		sealErr = w.writeCopy(ctx, value)
		if sealErr == nil {
			digest = w.copyDigest(value)
		}
	}
	writeErr := w.writeFiles(value, digest, true)
	if writeErr == nil {
		writeErr = w.checkServiceAccess(ctx, value)
	}
	writeErr = step.Wrap(step.Install, "", writeErr)
	return cmp.Or(writeErr, sealErr)
}

// resealPrevious reseals a secret's previous value if a renewal could not fetch the current value.
// The sealed copy then still picks up announced PCR values. The value is read from the sealed copy,
// because the owner of the files may have modified them.
func (w *writer) resealPrevious(ctx context.Context, secret *config.Secret) error {
	if !w.reseal || !statedir.MayExist(w.copyPath(secret.Name)) {
		return nil
	}
	value, err := w.copies.read(ctx, secret)
	if err != nil {
		return err
	}
	return w.writeCopy(ctx, value)
}

func (w *writer) writeCopy(ctx context.Context, value secretValue) error {
	if w.aead == nil && w.keyErr == nil {
		w.keyErr = w.createKey(ctx)
	}
	if w.keyErr != nil {
		return &step.Error{Step: step.Key, Err: fmt.Errorf("cannot seal a copy for use after a reboot: %w", w.keyErr)}
	}
	content := w.aead.Seal(nil, nil, value.encode(), []byte(value.Name)) //nolint:gosec // this AEAD generates its own nonce
	data, err := json.Marshal(sealedCopy{Version: copyVersion, Key: w.key, Content: content})
	if err == nil {
		file := safefs.File{Name: value.Name, Mode: 0o600, UID: os.Geteuid(), GID: os.Getegid(), Content: append(data, '\n')}
		err = w.updateCopiesDir(func(dir *safefs.Dir) error { return dir.ReplaceVia(dir, tempFileName, file) })
	}
	if err != nil {
		return &step.Error{Step: step.Key, Err: fmt.Errorf("cannot store a copy for use after a reboot: %w", err)}
	}
	return nil
}

// createKey generates the AES key and seals it with the TPM.
func (w *writer) createKey(ctx context.Context) error {
	key := make([]byte, aesKeySize)
	defer clear(key)
	_, _ = rand.Read(key) // crypto/rand.Read never fails
	blob, policy, err := w.tpm.Seal(ctx, key)
	if err != nil {
		return err
	}
	w.key = sealedKey{Bank: policy.Bank, PCRs: policy.PCRs, States: policy.States, Public: blob.Public, Private: blob.Private}
	w.aead, err = newAEAD(key)
	return err
}

// updateCopiesDir calls update on the directory of sealed copies, and then syncs the directory.
func (m *Manager) updateCopiesDir(update func(*safefs.Dir) error) error {
	dir, err := safefs.Open("/", m.copiesDir())
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := update(dir); err != nil {
		return err
	}
	return dir.Sync()
}

func (m *Manager) removeCopy(name string) error {
	return safefs.IgnoreNotExist(m.updateCopiesDir(func(dir *safefs.Dir) error {
		if err := dir.Remove(name); err != nil {
			return err
		}
		return dir.Remove(tempFileName)
	}))
}

func (m *Manager) copiesDir() string { return filepath.Join(m.StateDir, CopiesDir) }

func (m *Manager) copyPath(name string) string { return filepath.Join(m.copiesDir(), name) }

// CheckCopy returns an error if the sealed copy of a secret is missing or malformed. It does not
// use the TPM.
func (m *Manager) CheckCopy(name string) error {
	_, err := loadCopy(m.copyPath(name))
	if errors.Is(err, fs.ErrNotExist) {
		return errors.New("its sealed copy is missing")
	}
	return err
}

// loadCopy reads and validates a sealed copy without decrypting it.
func loadCopy(file string) (sealed sealedCopy, err error) {
	data, err := safefs.ReadFile(file, maxCopySize)
	if err != nil {
		return sealed, err
	}
	err = json.Unmarshal(data, &sealed)
	if sealed.Version > copyVersion {
		return sealed, fmt.Errorf("its sealed copy was written by a later version of omen-agent (format %d)", sealed.Version)
	}
	keySize := len(sealed.Key.Public) + len(sealed.Key.Private)
	if err != nil || sealed.Version != copyVersion || sealed.Key.policy().Check() != nil || keySize > maxSealedKeySize {
		return sealed, errDamagedCopy
	}
	return sealed, nil
}

// A copyReader decrypts sealed copies. It unseals each AES key only once.
type copyReader struct {
	manager  *Manager
	unsealer Unsealer
	ciphers  map[string]cipher.AEAD // keyed by sealedKey.Private
}

func (m *Manager) newCopyReader(unsealer Unsealer) *copyReader {
	return &copyReader{manager: m, unsealer: unsealer, ciphers: map[string]cipher.AEAD{}}
}

func (r *copyReader) read(ctx context.Context, secret *config.Secret) (secretValue, error) {
	sealed, err := loadCopy(r.manager.copyPath(secret.Name))
	if err != nil {
		return secretValue{}, err
	}
	aead, err := r.cipherFor(ctx, sealed.Key)
	if err != nil {
		return secretValue{}, err
	}
	var content copyContent
	plaintext, err := aead.Open(nil, nil, sealed.Content, []byte(secret.Name))
	if err != nil || json.Unmarshal(plaintext, &content) != nil {
		return secretValue{}, errDamagedCopy
	}
	values, err := bao.NewValues(content.Values)
	if err != nil {
		return secretValue{}, errDamagedCopy
	}
	if content.Owner != secret.Owner {
		return r.manager.resolveOwner(ctx, secret, values)
	}
	return secretValue{secret, values, content.UID, content.GID}, nil
}

func (r *copyReader) cipherFor(ctx context.Context, sealed sealedKey) (cipher.AEAD, error) {
	if cached := r.ciphers[string(sealed.Private)]; cached != nil {
		return cached, nil
	}
	key, err := r.unsealer.Unseal(ctx, tpm.Blob{Public: sealed.Public, Private: sealed.Private}, sealed.policy())
	if err != nil {
		return nil, err
	}
	defer clear(key)
	aead, err := newAEAD(key)
	r.ciphers[string(sealed.Private)] = aead
	return aead, err
}
