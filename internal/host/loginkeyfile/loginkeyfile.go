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
	"slices"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// The private key is a PKCS #8 key in PEM format. Both paths are outside the directories that a rollback deletes.
const (
	Path         = "/etc/omen-agent/login.key"
	FallbackPath = "/var/lib/omen-agent/login.key" // for a host on which the directory of Path is read-only, or is volatile while this one lasts
)

// ExclusionHint names the cause of a loss that would recur after each repair.
const ExclusionHint = "If configuration management deletes unknown files in /etc/omen-agent, exclude login.key first"

const maxFileSize = 4 << 10

var errDamaged = errors.New("the file is not an Ed25519 key")

// Find returns the path of the key on the host whose files are below root. That file need not exist.
func Find(root string) string {
	path, fallback := filepath.Join(root, Path), filepath.Join(root, FallbackPath)
	if statedir.MayExist(fallback) && isLost(path) {
		return fallback
	}
	return path
}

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

// isLost reports whether the key at path is known to be missing or damaged. An unreadable file may be intact.
func isLost(path string) bool {
	key, err := Load(path)
	clear(key)
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, errDamaged)
}

// Check returns an error if the key at path is known to be missing, damaged or open to other users.
func Check(path string) error {
	if isLost(path) {
		return errhint.Errorf(`an operator can record a new key with "omen apply HOST". `+ExclusionHint, "the login key %s is missing or damaged", path)
	}
	return checkPrivate(path)
}

// checkPrivate returns an error if the key at path is known to be open to other users.
func checkPrivate(path string) error {
	if info, err := os.Stat(path); err == nil && !isPrivate(path, info) {
		return errhint.Errorf(`delete the file. An operator can then record a new key with "omen apply HOST"`, "users other than root have access to %s", path)
	}
	return nil
}

func isPrivate(path string, info fs.FileInfo) bool {
	return info.Mode().Perm()&0o077 == 0 && safefs.CheckRootOwned(path, info) == nil
}

// An Offer is the public half of a key that is safely stored, so that OpenBao may record it.
type Offer struct {
	Public     loginkey.Public
	IsVolatile bool // whether a reboot may delete the key
}

// OfferOf returns the offer of the existing key at path. It fails unless only root can read the key, and
// returns only once the key would survive a power cut.
func OfferOf(path string) (Offer, error) {
	key, err := Load(path)
	if err != nil {
		return Offer{}, err
	}
	defer clear(key)
	if err := checkPrivate(path); err != nil {
		return Offer{}, err
	}
	// The process that has created the key may have been killed before this step.
	if err := syncDir(filepath.Dir(path)); err != nil {
		return Offer{}, err
	}
	var stat unix.Statfs_t
	if err := unix.Statfs(path, &stat); err != nil {
		return Offer{}, &fs.PathError{Op: "statfs", Path: path, Err: err}
	}
	return Offer{Public: loginkey.PublicOf(key), IsVolatile: isVolatile(stat.Type)}, nil
}

// isVolatile reports whether a reboot may empty a file system. An overlay does not reveal where it keeps its changes.
func isVolatile(fileSystemType int64) bool {
	return slices.Contains([]int64{unix.TMPFS_MAGIC, unix.RAMFS_MAGIC, unix.OVERLAYFS_SUPER_MAGIC}, fileSystemType)
}

// isOnVolatile examines the file system of the nearest directory above path that exists.
func isOnVolatile(path string) bool {
	dir := filepath.Dir(path)
	var stat unix.Statfs_t
	err := unix.Statfs(dir, &stat)
	if errors.Is(err, unix.ENOENT) && dir != path {
		return isOnVolatile(dir)
	}
	return err == nil && isVolatile(stat.Type)
}

func syncDir(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	defer dir.Close()
	err = dir.Sync()
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EROFS) { // a read-only file system has nothing to write
		return nil
	}
	return err
}

// Ensure returns the offer of the key on the host whose files are below root. It creates the key if the file
// is missing or damaged.
func Ensure(root string) (Offer, error) { return ensure(root, isOnVolatile) }

func ensure(root string, isOnVolatile func(path string) bool) (Offer, error) {
	path := Find(root)
	if !isLost(path) {
		return OfferOf(path)
	}
	fallback := filepath.Join(root, FallbackPath)
	outlastsPath := isOnVolatile(path) && !isOnVolatile(fallback)
	if outlastsPath && create(fallback, 0o711) == nil { // a key for one boot is better than none
		return OfferOf(Find(root))
	}
	err := create(path, 0o755)
	if errors.Is(err, unix.EROFS) || errors.Is(err, unix.EPERM) { // EPERM is for an immutable directory
		path = fallback
		err = create(path, 0o711)
	}
	if err != nil {
		return Offer{}, err
	}
	return OfferOf(path)
}

// Replace is like [Ensure], but first replaces the key if its public half is shared. The new key takes the path
// of the old key. If a reboot brings the old key back, OpenBao has then recorded the new key for only one boot.
func Replace(root string, shared loginkey.Public) (Offer, error) {
	offer, err := Ensure(root)
	if err != nil || offer.Public != shared {
		return offer, err
	}
	path := Find(root)
	temp, err := writeNewKey(filepath.Dir(path))
	if err != nil {
		return Offer{}, err
	}
	if err := os.Rename(temp, path); err != nil {
		_ = os.Remove(temp)
		return Offer{}, err
	}
	return OfferOf(path)
}

// create stores a new key. It never replaces a valid key, because OpenBao may be about to record the key of
// another process. It keeps a damaged file under another name, because an administrator may be able to repair it.
func create(path string, dirMode uint32) error {
	if err := makeDir(filepath.Dir(path), dirMode); err != nil {
		return err
	}
	temp, err := writeNewKey(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(temp) }()
	if _, err := Load(path); errors.Is(err, errDamaged) {
		if err := os.Rename(path, path+".damaged"); err != nil {
			return err
		}
	}
	// Unlike a rename, a hard link fails if the name exists. No process ever sees a partial file.
	if err := os.Link(temp, path); !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

// makeDir creates a missing directory durably, with a mode that does not depend on the umask.
func makeDir(path string, mode uint32) error {
	if statedir.MayExist(path) {
		return nil
	}
	if err := os.MkdirAll(path, fs.FileMode(mode)); err != nil {
		return err
	}
	if err := os.Chmod(path, fs.FileMode(mode)); err != nil {
		return err
	}
	return syncDir(filepath.Dir(path))
}

// writeNewKey generates a key, writes it to a temporary file with mode 0600 in dir, and returns that file's path.
func writeNewKey(dir string) (string, error) {
	_, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		return "", err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return "", err
	}
	file, err := os.CreateTemp(dir, ".login.key.new-")
	if err != nil {
		return "", err
	}
	err = pem.Encode(file, &pem.Block{Type: "PRIVATE KEY", Bytes: der})
	if err == nil {
		err = file.Sync()
	}
	if err := errors.Join(err, file.Close()); err != nil {
		_ = os.Remove(file.Name())
		return "", err
	}
	return file.Name(), nil
}
