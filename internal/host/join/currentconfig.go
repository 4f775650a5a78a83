// SPDX-License-Identifier: Apache-2.0

package join

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/safetoml"
)

// currentConfig is the host's agent.toml before the join changes it.
type currentConfig struct {
	absent   bool
	text     string
	mode     uint32
	tpm      config.TPM
	tables   map[string]any // decoded TOML, with all keys in lower case
	profiles []string       // profiles of the [[certificate]] tables
}

// privateMode is the mode of agent.toml and of the files with its settings, because a command in them can
// hold a token.
const privateMode = 0o600

// configMode returns the mode for the successor or the backup of an agent.toml. Mode 0644 comes from the
// usual umask, or from an earlier release. Any other mode is the site's choice.
func configMode(current uint32) uint32 {
	if current == 0o644 {
		return privateMode
	}
	return current
}

// machineTables lists the tables that describe only the local machine, and do not tie it to a
// fleet.
var machineTables = []string{"tpm", "seal", "boot", "metrics", "alarm", "secret", "profile"}

// readCurrentConfig reads the agent.toml at path. It rejects a file that a user other than root
// could have written.
func (d *configDir) readCurrentConfig(path string) (*currentConfig, error) {
	tpm, err := config.LoadTPM(path)
	if err != nil {
		return nil, err
	}
	current := &currentConfig{mode: privateMode, tpm: *tpm, tables: map[string]any{}}
	files, err := d.listJoinDir()
	if err != nil {
		return nil, err
	}
	read := d.Read
	// Allow agent.toml to have two hard links if a backup exists. An earlier join may have been
	// killed right after it linked the backup.
	if files[backupName] {
		read = d.ReadHardLinked
	}
	file, err := read(d.configName, maxFileSize)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		current.absent = true
		return current, nil
	case errors.Is(err, safefs.ErrUnsafeFile):
		return nil, errhint.Errorf("replace the link with a regular file, or add the settings to its target by hand. See agent.toml(5)", "%s is a link, and omen-agent join only edits regular files", path)
	case err != nil:
		return nil, err
	}
	current.text = string(config.NormalizeText(file.Content))
	current.mode = configMode(file.Mode)
	var parsed struct {
		Certificates []struct{ Profile string } `toml:"certificate"`
	}
	_, tablesErr := safetoml.Decode(current.text, &current.tables)
	_, profilesErr := safetoml.Decode(current.text, &parsed)
	for _, c := range parsed.Certificates {
		current.profiles = append(current.profiles, c.Profile)
	}
	current.tables = canonicalTable(current.tables)
	return current, errors.Join(tablesErr, profilesErr)
}

// canonicalTable hides the differences in spelling that package config ignores: the case of keys, and
// whether an array of tables is inline.
func canonicalTable(table map[string]any) map[string]any {
	canonical := map[string]any{}
	for key, value := range table {
		canonical[strings.ToLower(key)] = canonicalValue(value)
	}
	return canonical
}

func canonicalValue(value any) any {
	var items []any
	switch value := value.(type) {
	case map[string]any:
		return canonicalTable(value)
	case []map[string]any:
		for _, item := range value {
			items = append(items, canonicalTable(item))
		}
	case []any:
		for _, item := range value {
			items = append(items, canonicalValue(item))
		}
	default:
		return value
	}
	return items
}

// fleetKeys lists the keys of a [[certificate]] table that define the certificate's names and
// issuer. All other keys describe the local program, such as its files and its start command.
var fleetKeys = []string{"common_name", "dns", "ip", "uri", "role", "path", "anchor"}

// hasFleetSettings reports whether agent.toml contains settings that tie this host to a fleet.
func (c *currentConfig) hasFleetSettings() bool {
	for table, value := range c.tables {
		certificates, ok := value.([]any)
		if table == "certificate" && ok && !slices.ContainsFunc(certificates, hasFleetKey) {
			continue
		}
		if keys, _ := value.(map[string]any); table == "keylime" && len(keys) == 1 && keys["poll_interval"] != nil {
			continue
		}
		if !slices.Contains(machineTables, table) {
			return true
		}
	}
	return false
}

func hasFleetKey(table any) bool {
	certificate, _ := table.(map[string]any)
	return slices.ContainsFunc(fleetKeys, func(key string) bool { return certificate[key] != nil })
}

// tpmEdits returns the edits that the [tpm] table needs, and also applies them to c.tpm. One edit
// adds the device from the command line. Another sets event_log if the event log is not at the
// default path.
func (c *currentConfig) tpmEdits(device string) (edits []tableEdit, err error) {
	tpmTable, _ := c.tables["tpm"].(map[string]any)
	if device != "" && device != c.tpm.Device {
		if tpmTable["device"] != nil {
			return nil, errhint.Errorf("correct device in [tpm], or omit --device", "--device %s does not match agent.toml, which has %s", device, c.tpm.Device)
		}
		c.tpm.Device = device
		edits = append(edits, tableEdit{name: "tpm", keys: []keyEdit{{"device", device}}})
	}
	if tpmTable["event_log"] != nil {
		return edits, nil
	}
	eventLog, err := eventLogPath(c.tpm.Device)
	if eventLog != host.DefaultEventLog {
		c.tpm.EventLog = eventLog
		edits = append(edits, tableEdit{name: "tpm", keys: []keyEdit{{"event_log", eventLog}}})
	}
	return edits, err
}

// securityFSDir is the mount point of securityfs, where Linux exposes each TPM's event log below
// tpm<N>.
const securityFSDir = "/sys/kernel/security"

var deviceNodePattern = regexp.MustCompile(`^/dev/tpm(?:rm)?([0-9]+)$`)

// eventLogPath returns the path of the event log for a TPM device. The log need not exist, because
// it may appear after Secure Boot is turned on. The result is host.NoEventLog for a TPM that is not a
// kernel device, because the kernel's logs do not describe such a TPM.
func eventLogPath(device string) (string, error) {
	match := deviceNodePattern.FindStringSubmatch(device)
	if match == nil {
		return host.NoEventLog, nil
	}
	path := filepath.Join(securityFSDir, "tpm"+match[1], filepath.Base(host.DefaultEventLog))
	_, err := os.Stat(path)
	if !errors.Is(err, fs.ErrNotExist) {
		return path, err
	}
	var fsStat unix.Statfs_t
	if err := unix.Statfs(securityFSDir, &fsStat); err != nil || fsStat.Type != unix.SECURITYFS_MAGIC {
		return "", errhint.Errorf(`run "mount -t securityfs securityfs `+securityFSDir+`". In a container without securityfs, set event_log = "none" in [tpm] of agent.toml`,
			"%w: securityfs is not mounted", host.ErrEventLog)
	}
	return path, nil
}
