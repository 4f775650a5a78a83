// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"

	"funlab.casa/omen/internal/util/safefs"
)

const (
	// StockUUID is the default UUID that every Keylime agent ships with. A registrar accepts it
	// from only one TPM.
	StockUUID = "d432fbb3-d2f1-4a97-9ef7-75bd81c00000"

	// UUIDFile is the drop-in that makes a Keylime agent derive its UUID from its EK. It is
	// separate from DropInFile so that it survives a rollback or an uninstallation. By then, the
	// Keylime agent may have registered with the derived UUID.
	UUIDFile = "50-omen-uuid.conf"

	uuidKey    = "uuid"
	uuidFromEK = "hash_ek"
)

const uuidFileContent = `# Written once by omen-agent, which never changes or removes this file.
# Keylime's registrar and verifier know this agent by the hash of its EK.
[agent]
uuid = "hash_ek"
`

var uuidPattern = regexp.MustCompile(`^(urn:uuid:|\{)?[0-9a-fA-F]{8}(-?[0-9a-fA-F]{4}){3}-?[0-9a-fA-F]{12}\}?$`)

// Identity describes an agent's UUID setting, and whether the agent may have registered with it.
type Identity struct {
	UUID   string // value of the uuid setting; "" if unknown
	Source string // the file or environment variable that sets UUID
	Fixed  bool   // whether Source takes precedence over omen-agent's drop-ins
	Kept   bool   // whether an earlier installation decided to keep StockUUID

	// HasRun is true if the Keylime agent has ever been started. It stores its AK even if it cannot
	// register.
	HasRun    bool
	Registrar string // value of registrar_ip, ignoring omen-agent's drop-in
}

// ReadIdentity reads the identity of the agent with this profile.
func (p Profile) ReadIdentity(root string, environment []string) (Identity, error) {
	dropInPath := DropIn{Profile: p}.path(root)
	settings, sources, err := p.loadWithoutDropIn(root, environment)
	if err != nil {
		return Identity{}, err
	}
	installed, _, err := p.load([]string{dropInPath}, nil)
	if err != nil {
		return Identity{}, err
	}
	id := Identity{
		UUID: settings.Get(uuidKey, ""), Source: sources[uuidKey], Fixed: sources.overridesDropIn(uuidKey, dropInPath),
		Kept: installed[uuidKey] == StockUUID, Registrar: settings.Get("registrar_ip", stockIP),
	}
	if id.Source == "" {
		id.UUID = StockUUID
	}
	id.HasRun, err = hasRun(root, settings)
	return id, err
}

// hasRun reports whether the agent's data file exists.
func hasRun(root string, settings Settings) (bool, error) {
	path := settings.Get("agent_data_path", "")
	if path == "" || path == "default" {
		path = "agent_data.json"
	}
	if !filepath.IsAbs(path) {
		path = filepath.Join(cmp.Or(settings.Get("keylime_dir", ""), "/var/lib/keylime"), path)
	}
	_, err := os.Stat(filepath.Join(root, path))
	return err == nil, safefs.IgnoreNotExist(err)
}

// IsLiteral reports whether the setting is a literal UUID, as opposed to a method for deriving a
// UUID.
func (id Identity) IsLiteral() bool { return uuidPattern.MatchString(id.UUID) }

// Findings returns a finding if the Keylime agent would generate a random UUID at each start, which
// it does for any value that it does not recognize.
func (id Identity) Findings() []Finding {
	if id.UUID == "" || id.UUID == uuidFromEK || id.IsLiteral() {
		return nil
	}
	cause := fmt.Errorf("%q %w: the Keylime agent gets a new UUID at each start, so attestation would stop at the next renewal", id.UUID, ErrContradicts)
	return []Finding{newFinding(true, "remove the setting there, or change it to "+uuidFromEK, id.Source, uuidKey, cause)}
}

// KeepStockUUID returns a drop-in setting that pins the UUID to StockUUID. Later installations then
// leave the UUID unchanged.
func KeepStockUUID() Setting { return Setting{uuidKey, StockUUID} }

// WriteUUIDFile writes UUIDFile next to the drop-in. config must be an open handle to ConfigDir.
func (d DropIn) WriteUUIDFile(config *safefs.Dir) error {
	if err := ensureDir(config, dropInDirName(d.Profile.Component), d.newDir()); err != nil {
		return err
	}
	file := EntryChange{Folder: dropInDirName(d.Profile.Component), Name: UUIDFile}
	return file.write(config, d.newFile([]byte(uuidFileContent)))
}
