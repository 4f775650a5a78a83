// SPDX-License-Identifier: Apache-2.0

package join

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"github.com/BurntSushi/toml"
	"golang.org/x/sys/unix"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/internal/util/safefs"
)

// present is the agent.toml that a host has.
type present struct {
	absent   bool
	text     string
	mode     uint32
	tpm      config.TPM
	said     map[string]any // by table
	profiles []string       // of its certificates
}

// ofTheMachine are the tables that say how a machine is, and nothing of a fleet.
var ofTheMachine = []string{"tpm", "seal", "boot", "metrics", "alarm", "secret"}

// readPresent reads agent.toml at the path, of which root alone may be the author.
func (p *place) readPresent(path string) (*present, error) {
	tpm, err := config.LoadTPM(path)
	if err != nil {
		return nil, err
	}
	found := &present{mode: 0o644, tpm: *tpm, said: map[string]any{}}
	files, err := p.files()
	if err != nil {
		return nil, err
	}
	read := p.Read
	if files[beforeName] { // a commit may have been killed after it gave the file a second name
		read = p.ReadNamedTwice
	}
	file, err := read(p.name, maxText)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		found.absent = true
		return found, nil
	case errors.Is(err, safefs.ErrNotPlain):
		return nil, errhint.Errorf("replace it by a regular file, or add to its target what join would write: agent.toml(5)", "%s is a link, which join does not change", path)
	case err != nil:
		return nil, err
	}
	found.text, found.mode = string(pemutil.Unmarked(file.Content)), file.Mode
	var known struct {
		Certificates []struct{ Profile string } `toml:"certificate"`
	}
	_, first := toml.Decode(found.text, &found.said)
	_, second := toml.Decode(found.text, &known)
	for _, c := range known.Certificates {
		found.profiles = append(found.profiles, c.Profile)
	}
	return found, errors.Join(first, second)
}

// ofTheFleet are the keys of a certificate that say its names, and who signs it. The others
// say how this machine has the program: where its files are, and how it starts.
var ofTheFleet = []string{"common_name", "dns", "ip", "uri", "role", "path", "anchor"}

// ofFleet reports that agent.toml says where this host belongs.
func (p *present) ofFleet() bool {
	for table, value := range p.said {
		certificates, known := value.([]map[string]any)
		if table == "certificate" && known && !slices.ContainsFunc(certificates, saysFleet) {
			continue
		}
		if keys, _ := value.(map[string]any); table == "keylime" && len(keys) == 1 && keys["poll_interval"] != nil {
			continue
		}
		if !slices.Contains(ofTheMachine, table) {
			return true
		}
	}
	return false
}

func saysFleet(certificate map[string]any) bool {
	return slices.ContainsFunc(ofTheFleet, func(key string) bool { return certificate[key] != nil })
}

// machine completes the settings of the TPM, and returns what agent.toml lacks of them: the device
// of the command line, and an event log that is missing or elsewhere.
func (p *present) machine(device string) (add []table, err error) {
	said, _ := p.said["tpm"].(map[string]any)
	if device != "" && device != p.tpm.Device {
		if said["device"] != nil {
			return nil, errhint.Errorf("correct device in [tpm], or omit --device", "--device %s does not match agent.toml, which has %s", device, p.tpm.Device)
		}
		p.tpm.Device, add = device, append(add, table{name: "tpm", keys: []key{{"device", device}}})
	}
	if said["event_log"] != nil {
		return add, nil
	}
	log, err := eventLogOf(p.tpm.Device)
	if log != host.DefaultEventLog {
		p.tpm.EventLog, add = log, append(add, table{name: "tpm", keys: []key{{"event_log", log}}})
	}
	return add, err
}

// securityFolder is where Linux shows event logs, by the number of the TPM.
const securityFolder = "/sys/kernel/security"

var deviceNode = regexp.MustCompile(`^/dev/tpm(?:rm)?([0-9]+)$`)

// eventLogOf is where the event log of a device is: that of a TPM which is no device of
// this kernel explains nothing here, and some firmware gives none.
func eventLogOf(device string) (string, error) {
	node := deviceNode.FindStringSubmatch(device)
	if node == nil {
		return host.NoEventLog, nil
	}
	path := filepath.Join(securityFolder, "tpm"+node[1], filepath.Base(host.DefaultEventLog))
	_, err := os.Stat(path)
	if !errors.Is(err, fs.ErrNotExist) {
		return path, err
	}
	var mounted unix.Statfs_t
	if err := unix.Statfs(securityFolder, &mounted); err != nil || mounted.Type != unix.SECURITYFS_MAGIC {
		return "", errhint.Errorf("mount -t securityfs securityfs "+securityFolder+"; or, in a container without it, set event_log = \"none\" in [tpm] of agent.toml",
			"%w: securityfs is not mounted", host.ErrEventLog)
	}
	return host.NoEventLog, nil
}
