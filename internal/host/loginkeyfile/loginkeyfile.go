// SPDX-License-Identifier: Apache-2.0

// Package loginkeyfile stores the login key on a host.
//
// Start with [Ensure].
package loginkeyfile

import (
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// Path names the private key, a PKCS #8 key in PEM format. It is outside the state directory and
// the join directory, so that no rollback deletes it.
const Path = "/etc/omen-agent/login.key"

const maxFileSize = 4 << 10

var errDamaged = errors.New("the file is not an Ed25519 key")

// Load reads the private key at path.
func Load(path string) (ed25519.PrivateKey, error) {
	text, err := safefs.ReadFile(path, maxFileSize)
	defer clear(text)
	if err != nil && !errors.Is(err, safefs.ErrTooLarge) {
		return nil, err
	}
	if block, _ := pem.Decode(text); block != nil {
		parsed, _ := x509.ParsePKCS8PrivateKey(block.Bytes) // nil after an error
		if key, ok := parsed.(ed25519.PrivateKey); ok {
			return key, nil
		}
	}
	return nil, fmt.Errorf("%s: %w", path, errDamaged)
}

// Check returns an error if the key at path is known to be missing, damaged or open to other users.
func Check(path string) error {
	key, err := Load(path)
	clear(key)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, errDamaged) {
		return errhint.Errorf(`an operator can record a new key with "omen apply HOST"`, "this host cannot log in, because %s is missing or damaged", path)
	}
	return CheckPrivate(path)
}

// CheckPrivate returns an error if the key at path is known to be open to other users.
func CheckPrivate(path string) error {
	if info, err := os.Stat(path); err == nil && !isPrivate(path, info) {
		return errhint.Errorf(`delete the file. An operator can then record a new key with "omen apply HOST"`, "users other than root have access to %s", path)
	}
	return nil
}

func isPrivate(path string, info fs.FileInfo) bool {
	return info.Mode().Perm()&0o077 == 0 && safefs.CheckRootOwned(path, info) == nil
}

// Ensure returns the public half of the key at path. It creates the key if the file is missing or damaged,
// and returns only once the key would survive a power cut.
func Ensure(path string) (loginkey.Public, error) {
	key, err := Load(path)
	if errors.Is(err, errDamaged) {
		if err := os.Remove(path); err != nil {
			return "", err
		}
		err = fs.ErrNotExist
	}
	if errors.Is(err, fs.ErrNotExist) {
		key, err = create(path)
	}
	if err != nil {
		return "", err
	}
	if err := CheckPrivate(path); err != nil {
		return "", err
	}
	return loginkey.PublicOf(key), nil
}

// create fails if the file exists, because OpenBao may be about to record the key of another process.
func create(path string) (ed25519.PrivateKey, error) {
	_, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, err
	}
	dir, err := safefs.Open("/", filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	text := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
	if err := dir.Create(safefs.File{Name: filepath.Base(path), Mode: 0o600, UID: os.Geteuid(), GID: os.Getegid(), Content: text}); err != nil {
		return nil, err
	}
	return key, dir.Sync()
}
