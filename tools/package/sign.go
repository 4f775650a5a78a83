// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"crypto"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/ProtonMail/go-crypto/openpgp"
	"github.com/ProtonMail/go-crypto/openpgp/packet"
)

// A signer returns the detached OpenPGP signature of a text.
type signer func(text io.Reader) ([]byte, error)

// newSigner reads a key as gpg --export-secret-keys writes it. Without a key it returns nil.
func newSigner(keyFile, passphraseFile string) (signer, error) {
	if keyFile == "" {
		return nil, nil
	}
	key, err := readKey(keyFile)
	if err == nil {
		err = unlock(key, passphraseFile)
	}
	if err != nil {
		return nil, fmt.Errorf("read the key %s: %w", keyFile, err)
	}
	// The signature has nothing that gpg would not write, so that every rpm reads it.
	config := &packet.Config{DefaultHash: crypto.SHA256, NonDeterministicSignaturesViaNotation: new(false)}
	return func(text io.Reader) ([]byte, error) {
		var signature bytes.Buffer
		err := openpgp.DetachSign(&signature, key, text, config)
		return signature.Bytes(), err
	}, nil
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

// unlock decrypts the part of a key that signs.
func unlock(key *openpgp.Entity, passphraseFile string) error {
	signing, found := key.SigningKey(time.Now())
	switch secret := signing.PrivateKey; {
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
	if err == nil && signing.PrivateKey.Decrypt(bytes.TrimRight(passphrase, "\r\n")) != nil {
		return fmt.Errorf("the passphrase in %s is wrong", passphraseFile)
	}
	return err
}

// signBeside writes the signature of a file that was made into NAME.sig, if there is a key.
func (b batch) signBeside(name string) error {
	if b.sign == nil {
		return nil
	}
	content, err := os.ReadFile(filepath.Join(b.Out, name))
	if err != nil {
		return err
	}
	signature, err := b.sign(bytes.NewReader(content))
	if err != nil {
		return fmt.Errorf("sign %s: %w", name, err)
	}
	return b.Write(name+".sig", signature)
}
