// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"archive/tar"
	"context"
	"encoding/json/v2"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"

	"funlab.casa/omen/internal/keylime"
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

// addTree adds a file, or a directory with all its files, if it exists. skip may be nil.
func (c *collector) addTree(group Group, name string, skip func(name string) bool) error {
	return c.addTreeFrom(group, name, c.Path(name), skip)
}

// addTreeFrom saves the content of a symlink to a file, but does not enter a symlink to a directory below source.
func (c *collector) addTreeFrom(group Group, name, source string, skip func(name string) bool) error {
	info, err := os.Stat(source)
	if err != nil {
		return safefs.IgnoreNotExist(err)
	}
	if info.Mode().IsRegular() {
		return c.addFile(group, name, source)
	}
	if !info.IsDir() {
		return nil
	}
	entries, err := os.ReadDir(source)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		child := path.Join(name, entry.Name())
		childSource := filepath.Join(source, entry.Name())
		isSkipped := skip != nil && skip(child)
		if isSkipped || isSymlinkToDirectory(entry, childSource) {
			continue
		}
		if err := c.addTreeFrom(group, child, childSource, skip); err != nil {
			return err
		}
	}
	return nil
}

func isSymlinkToDirectory(entry fs.DirEntry, path string) bool {
	info, err := os.Stat(path)
	return entry.Type() == fs.ModeSymlink && err == nil && info.IsDir()
}

// addFile adds the file at source under name, after its directory.
func (c *collector) addFile(group Group, name, source string) error {
	if !path.IsAbs(name) {
		return fmt.Errorf("the path %s is relative", name)
	}
	content, err := safefs.ReadFile(source, maxFileSize)
	if err != nil {
		return err
	}
	if keylime.IsManaged(content) { // omen-agent writes it again, together with the certificates that it names
		return nil
	}
	if isSSHKey(source, content) {
		c.manifest.LeftOut = lists.Union(c.manifest.LeftOut, name+", which has an SSH key")
		return nil
	}
	if c.mayBeSSHKey(name, source, content) {
		c.manifest.LeftOut = lists.Union(c.manifest.LeftOut, name+", which may be an SSH key, because it has no certificate and no server's configuration names it")
		return nil
	}
	if err := c.addEntry(group, path.Dir(name), filepath.Dir(source), nil); err != nil {
		return err
	}
	return c.addEntry(group, name, source, content)
}

// addEntry adds one file or directory with the owner and mode of source, unless the archive has it already.
func (c *collector) addEntry(group Group, name, source string, content []byte) error {
	header, err := newHeader(group, name, source)
	if err != nil {
		return err
	}
	return c.writeEntry(header, content)
}

func (c *collector) writeEntry(header *tar.Header, content []byte) error {
	if c.added[header.Name] {
		return nil
	}
	c.added[header.Name] = true
	header.Size = int64(len(content))
	if err := c.files.WriteHeader(header); err != nil {
		return err
	}
	_, err := c.files.Write(content)
	return err
}

func newHeader(group Group, name, source string) (*tar.Header, error) {
	info, err := os.Stat(source)
	if err != nil {
		return nil, err
	}
	header, err := tar.FileInfoHeader(info, "")
	if err != nil {
		return nil, err
	}
	header.Name = string(group) + path.Clean(name)
	return header, nil
}
