// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"archive/tar"
	"context"
	"encoding/json/v2"
	"fmt"
	"path/filepath"

	"funlab.casa/omen/internal/shared/savedpaths"
	"funlab.casa/omen/internal/util/lists"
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

	agentStateFile = savedpaths.AgentStateDir + "/" + savedpaths.AgentStatusName
	maxFileSize    = 64 << 20 // the archive leaves out a larger file, unless it is a database
	maxTextSize    = 1 << 20  // of a file that the job only searches
)

// A collector adds a machine's files to an archive.
type collector struct {
	Machine
	manifest *Manifest
	caFile   string

	needsAppliedFleets bool

	files    *tar.Writer
	added    map[string]bool
	part     string // names the part that is being saved
	failures []error
}

// collect continues after a file or a part has failed, and records the failure.
func (c *collector) collect(ctx context.Context, files *tar.Writer) {
	c.files = files
	c.added = map[string]bool{}
	c.savePart("the name of the machine's host", c.findHost)
	c.savePart("the settings of Omen's jobs", c.addJobs)
	if c.needsAppliedFleets {
		c.savePart("the fleet file", func() error { return safefs.IgnoreNotExist(c.addFile(MachineFiles, AppliedFleetsFile)) })
	}
	if c.manifest.OpenBao != nil {
		c.savePart("OpenBao's configuration", c.addOpenBao)
	}
	c.savePart("the package sources and checksums", c.addPackageFiles)
	c.addKeylime(ctx)
}

func (c *collector) savePart(name string, save func() error) {
	c.part = name
	c.fail(save())
}

// fail records that the current part is incomplete. It does nothing if err is nil.
func (c *collector) fail(err error) {
	if err != nil {
		c.manifest.Failed = lists.Union(c.manifest.Failed, c.part)
		c.failures = append(c.failures, fmt.Errorf("save %s: %w", c.part, err))
	}
}

// leaveOut lists something that the archive lacks on purpose.
func (c *collector) leaveOut(description string) {
	c.manifest.LeftOut = lists.Union(c.manifest.LeftOut, description)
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

func (c *collector) addJobs() error {
	// A restored machine gets new keys, because the lost machine's may be in other hands.
	// The tokens are saved so that the restore can revoke them.
	c.addTree(MachineFiles, ConfigDir, IsKeyFile)
	c.addTree(MachineFiles, Profile, nil)
	c.addUnits("omen-backup.service", "omen-backup.timer", "omen-backup-changes.service", "omen-backup-changes.timer", "omen-status.service", "omen-status.timer")
	for _, file := range []string{BackupEnvironment, StatusEnvironment} {
		variables, err := c.ReadEnvironment(file)
		c.fail(err)
		for _, program := range []string{variables["OMEN_ALERT"], variables["OMEN_BACKUP_COPY"]} {
			if filepath.IsAbs(program) {
				c.addTree(SitePrograms, program, nil)
			}
		}
	}
	return nil
}

// addUnits adds the site's own copies of systemd units, and their drop-ins.
func (c *collector) addUnits(units ...string) {
	for _, unit := range units {
		c.addTree(MachineFiles, "/etc/systemd/system/"+unit, nil)
		c.addTree(MachineFiles, "/etc/systemd/system/"+unit+".d", nil)
	}
}

func (c *collector) addOpenBao() error {
	c.addTree(MachineFiles, filepath.Dir(ServerConfigFile), nil)
	c.addUnits("openbao.service", "omen-audit-log.service", "omen-audit-log.timer")
	c.addTree(MachineFiles, "/etc/logrotate.d/openbao", nil)
	config, err := c.ReadServerConfig()
	if err != nil {
		return err
	}
	c.manifest.OpenBao.AuditDirs = config.AuditDirs()
	names := config.TLSFiles
	if c.caFile != "" {
		names = append(names, c.caFile)
	}
	for _, name := range names {
		c.fail(c.addFile(MachineFiles, name))
	}
	return nil
}
