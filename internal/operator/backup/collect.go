// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"archive/tar"
	"context"
	"encoding/json/v2"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"

	"funlab.casa/omen/internal/util/safefs"
)

// A Group is a top-level directory of the tar file. A restore puts each group back in one step.
type Group string

// The groups of an archive.
const (
	MachineFiles    Group = "machine"      // the files of OpenBao and of Omen's jobs, by their absolute paths
	SitePrograms    Group = "programs"     // the alert and copy programs, and apt's keys and passwords, which never replace a file
	AptSources      Group = "apt-sources"  // the apt sources of a tenant's host, by their absolute paths
	KeylimeSettings Group = "keylime"      // the settings of Keylime's servers, by their absolute paths
	KeylimeData     Group = "keylime-data" // the databases, by their paths in Keylime's data directory
)

const (
	// Profile tells bao and omen where OpenBao is.
	Profile = "/etc/profile.d/openbao.sh"

	agentStateFile = "/var/lib/omen-agent/state/status.json"
	maxFileSize    = 64 << 20
)

// A collector adds a machine's files to an archive.
type collector struct {
	Machine
	manifest *Manifest
	caFile   string
	files    *tar.Writer
	added    map[string]bool
	failures []error
}

// collect continues after a part has failed, and records the failure.
func (c *collector) collect(ctx context.Context, files *tar.Writer) {
	c.files = files
	c.added = map[string]bool{}
	c.savePart("the name of the machine's host", c.findHost)
	c.savePart("the settings of Omen's jobs", c.addJobs)
	c.savePart("the fleet file", c.addFleetFiles)
	if c.manifest.OpenBao != nil {
		c.savePart("OpenBao's configuration", c.addOpenBao)
	}
	c.savePart("the package sources and checksums", c.addPackageFiles)
	c.addKeylime(ctx)
}

func (c *collector) savePart(name string, save func() error) {
	if err := save(); err != nil {
		c.manifest.Failed = append(c.manifest.Failed, name)
		c.failures = append(c.failures, fmt.Errorf("save %s: %w", name, err))
	}
}

func (c *collector) findHost() error {
	text, err := safefs.ReadFile(c.Path(agentStateFile), maxFileSize)
	if err != nil {
		return safefs.IgnoreNotExist(err)
	}
	var state struct {
		Host string `json:"host"`
	}
	if err := json.Unmarshal(text, &state); err != nil {
		return fmt.Errorf("%s: %w", agentStateFile, err)
	}
	c.manifest.Host = state.Host
	return nil
}

// programPattern matches the lines of a job's environment file that name one of the site's programs.
var programPattern = regexp.MustCompile(`(?m)^\s*OMEN_(?:ALERT|BACKUP_COPY)\s*=\s*["']?(/[^"'\r\n]*)`)

func (c *collector) addJobs() error {
	// A restored machine gets new keys, because the lost machine's may be in other hands.
	isKey := func(name string) bool { return name == settingsFile || name == signingKeyFile }
	if err := c.addTree(MachineFiles, ConfigDir, isKey); err != nil {
		return err
	}
	for _, job := range []string{"backup", "status"} {
		if err := c.addUnits("omen-"+job+".service", "omen-"+job+".timer"); err != nil {
			return err
		}
		environment, err := safefs.ReadFile(c.Path(ConfigDir+"/"+job+".env"), maxFileSize)
		if safefs.IgnoreNotExist(err) != nil {
			return err
		}
		for _, match := range programPattern.FindAllSubmatch(environment, -1) {
			if err := c.addTree(SitePrograms, strings.TrimSpace(string(match[1])), nil); err != nil {
				return err
			}
		}
	}
	return c.addTree(MachineFiles, Profile, nil)
}

// addUnits adds the site's own copies of systemd units, and their drop-ins.
func (c *collector) addUnits(units ...string) error {
	for _, unit := range units {
		for _, name := range []string{unit, unit + ".d"} {
			if err := c.addTree(MachineFiles, "/etc/systemd/system/"+name, nil); err != nil {
				return err
			}
		}
	}
	return nil
}

func (c *collector) addOpenBao() error {
	if err := c.addTree(MachineFiles, filepath.Dir(ServerConfigFile), nil); err != nil {
		return err
	}
	if err := c.addUnits("openbao.service", "omen-audit-log.service", "omen-audit-log.timer"); err != nil {
		return err
	}
	if err := c.addTree(MachineFiles, "/etc/logrotate.d/openbao", nil); err != nil {
		return err
	}
	text, err := safefs.ReadFile(c.Path(ServerConfigFile), maxFileSize)
	if err != nil {
		return err
	}
	config, err := ParseServerConfig(text)
	if err != nil {
		return err
	}
	c.manifest.OpenBao.AuditDirs = config.AuditDirs
	names := config.TLSFiles
	if c.caFile != "" {
		names = append(names, c.caFile)
	}
	for _, name := range names {
		if err := c.addFile(MachineFiles, name, c.Path(name)); err != nil {
			return err
		}
	}
	return nil
}
