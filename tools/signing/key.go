// SPDX-License-Identifier: Apache-2.0

package signing

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/ProtonMail/go-crypto/openpgp"
)

// A Key is an OpenPGP key that is ready to sign.
type Key struct{ entity *openpgp.Entity }

// Load reads a key that "gpg --export-secret-keys" wrote. If keyFile is empty, it returns nil.
func Load(keyFile, passphraseFile string) (*Key, error) {
	if keyFile == "" {
		return nil, nil
	}
	entity, err := readKey(keyFile)
	if err == nil {
		err = unlock(entity, passphraseFile)
	}
	if err != nil {
		return nil, fmt.Errorf("read the key %s: %w", keyFile, err)
	}
	return &Key{entity}, nil
}

func readKey(file string) (*openpgp.Entity, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	read := openpgp.ReadKeyRing
	if bytes.Contains(text, []byte("-----BEGIN PGP")) {
		read = openpgp.ReadArmoredKeyRing
	}
	keys, err := read(bytes.NewReader(text))
	if err != nil {
		return nil, err
	}
	if len(keys) != 1 {
		return nil, fmt.Errorf("the file has %d keys: export one with gpg --export-secret-keys NAME", len(keys))
	}
	return keys[0], nil
}

// unlock decrypts the signing key or subkey with the passphrase in passphraseFile, if it is
// encrypted.
func unlock(key *openpgp.Entity, passphraseFile string) error {
	signingKey, found := key.SigningKey(time.Now())
	switch secret := signingKey.PrivateKey; {
	case !found:
		return errors.New("it has expired, or is not for signing")
	case secret == nil || secret.Dummy():
		return errors.New("the secret key is missing: export it with gpg --export-secret-keys NAME")
	case !secret.Encrypted:
		return nil
	case passphraseFile == "":
		return errors.New("it has a passphrase: name a file that holds it, with PASSPHRASE_FILE")
	}
	passphrase, err := os.ReadFile(passphraseFile)
	if err == nil && signingKey.PrivateKey.Decrypt(bytes.TrimRight(passphrase, "\r\n")) != nil {
		return fmt.Errorf("the passphrase in %s is wrong", passphraseFile)
	}
	return err
}
