// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"cmp"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"filippo.io/age"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/backupstate"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

const (
	// ConfigDir holds the settings and tokens of the machine's jobs.
	ConfigDir      = "/etc/omen"
	settingsFile   = backupstate.SettingsFile
	signingKeyFile = ConfigDir + "/backup.key"
	// keyMount is a KV engine in the root namespace. Omen's policies may list its keys, but none may read one.
	keyMount = "omen-backup"
	// KeysPath lists the IDs of the keys.
	KeysPath = keyMount + "/keys"

	formatVersion = 1
)

const setupHint = `with an administrator's token, run: omen backup setup`

// machineKeys holds the halves of a machine's keys that write an archive.
type machineKeys struct {
	backupstate.Settings
	recipient age.Recipient
	signer    ed25519.PrivateKey
}

// keyRecord holds the halves that read an archive. OpenBao stores it under a random ID, so no setup replaces
// a record that older archives need.
type keyRecord struct {
	Identity  string `json:"identity"` // age's private key
	PublicKey []byte `json:"public_key"`
	// Machine and HasOpenBao keep one machine from signing a backup of another.
	Machine    string `json:"machine"`
	HasOpenBao bool   `json:"has_openbao"`
}

// IsKeyFile reports whether one of the machine's files holds the keys of its archives.
func IsKeyFile(name string) bool { return name == settingsFile || name == signingKeyFile }

func keyPath(id string) string { return KeysPath + "/" + id }

// ListKeyIDs returns the IDs of the keys with which OpenBao can decrypt an archive.
func ListKeyIDs(bao *openbao.Client) []string { return bao.WithNamespace("").ListKeys(KeysPath) }

// A Machine is the machine that is saved.
type Machine struct {
	Root string // prefix of all paths; empty except in tests
	Name string // its host name
}

// Path returns the place of one of the machine's files.
func (m Machine) Path(name string) string { return filepath.Join(cmp.Or(m.Root, "/"), name) }

// IsSetUp reports whether [Machine.SetUp] has turned the archive on.
func (m Machine) IsSetUp() bool { return exists(m.Path(settingsFile)) }

// exists also returns true if it cannot tell, so that the caller's next step reports the error.
func exists(path string) bool {
	_, err := os.Stat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

func (m Machine) readKeys() (keys *machineKeys, err error) {
	keys = new(machineKeys)
	if keys.Settings, err = backupstate.ReadSettings(m.Path("/")); err != nil {
		return nil, err
	}
	if keys.Version != formatVersion {
		return nil, fmt.Errorf("%s has version %d, but this omen reads version %d", settingsFile, keys.Version, formatVersion)
	}
	if keys.recipient, err = age.ParseHybridRecipient(keys.Recipient); err != nil {
		return nil, fmt.Errorf("%s: %w", settingsFile, err)
	}
	seed, err := safefs.ReadFile(m.Path(signingKeyFile), ed25519.SeedSize)
	if err != nil {
		return nil, err
	}
	if len(seed) != ed25519.SeedSize {
		return nil, fmt.Errorf("%s is damaged", signingKeyFile)
	}
	keys.signer = ed25519.NewKeyFromSeed(seed)
	return keys, nil
}

// SetUp gives the machine new keys for its archives, unless it has keys that OpenBao still knows. It reports
// whether it has created keys.
func (m Machine) SetUp(bao *openbao.Client) (isNew bool, err error) {
	bao = bao.WithNamespace("")
	enableKeyMount(bao)
	if err := bao.Err(); err != nil {
		return false, err
	}
	wanted := keyRecord{Machine: m.Name}
	if wanted.HasOpenBao, err = m.savesOpenBao(bao.Context()); err != nil {
		return false, err
	}
	isCurrent := m.hasKeysFor(bao, wanted)
	if isCurrent || bao.Err() != nil {
		return false, bao.Err()
	}
	identity, err := age.GenerateHybridIdentity()
	if err != nil {
		return false, err
	}
	public, signer, err := ed25519.GenerateKey(nil)
	if err != nil {
		return false, err
	}
	id := strings.ToLower(rand.Text())
	bao.Apply(openbao.Write(keyPath(id), openbao.Fields{
		"identity": identity.String(), "public_key": []byte(public), "machine": wanted.Machine, "has_openbao": wanted.HasOpenBao,
	}))
	if err := bao.Err(); err != nil {
		return false, err
	}
	created := backupstate.Settings{Version: formatVersion, KeyID: id, Recipient: identity.Recipient().String(), Machine: wanted.Machine, HasOpenBao: wanted.HasOpenBao}
	return true, m.writeKeys(created, signer)
}

// hasKeysFor reports whether the machine's keys match their record in OpenBao. Keys that cannot be read count
// as missing: new keys lose nothing, because OpenBao keeps the old record.
func (m Machine) hasKeysFor(bao *openbao.Client, wanted keyRecord) bool {
	keys, err := m.readKeys()
	if err != nil || keys.Machine != wanted.Machine {
		return false
	}
	stored := openbao.Get[keyRecord](bao, keyPath(keys.KeyID))
	identity, err := age.ParseHybridIdentity(stored.Identity)
	canDecrypt := err == nil && identity.Recipient().String() == keys.Recipient
	canVerify := ed25519.PublicKey(stored.PublicKey).Equal(keys.signer.Public())
	isSameMachine := stored.Machine == wanted.Machine && stored.HasOpenBao == wanted.HasOpenBao
	return canDecrypt && canVerify && isSameMachine
}

func (m Machine) writeKeys(s backupstate.Settings, signer ed25519.PrivateKey) error {
	text, err := json.Marshal(s)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(m.Path(ConfigDir), 0o700); err != nil {
		return err
	}
	if err := safefs.WriteFileSynced(m.Path(signingKeyFile), signer.Seed(), 0o600); err != nil {
		return err
	}
	return safefs.WriteFileSynced(m.Path(settingsFile), append(text, '\n'), 0o600)
}

func enableKeyMount(bao *openbao.Client) {
	mount, isMounted := openbao.Get[openbao.Mounts](bao, "sys/mounts")[keyMount+"/"]
	switch {
	case !isMounted:
		bao.Apply(openbao.Write("sys/mounts/"+keyMount, openbao.Fields{"type": "kv", "description": "Keys of Omen's backups"}))
	case mount.Type != "kv" || mount.Options.Version == "2":
		bao.Fail(errhint.Errorf("omen needs that path for the keys of its backups, so move the mount elsewhere",
			"the mount %s/ exists, and is not a KV engine of version 1", keyMount))
	}
}
