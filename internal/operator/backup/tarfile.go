// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"archive/tar"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/util/safefs"
)

// addTree adds a file, or a directory with all its files, if it exists. skip may be nil. It saves the content of
// a symlink to a file, but does not enter a symlink to a directory below name.
func (c *collector) addTree(group Group, name string, skip func(name string) bool) {
	source := c.Path(name)
	info, err := os.Stat(source)
	if err != nil {
		c.fail(safefs.IgnoreNotExist(err))
		return
	}
	if info.Mode().IsRegular() {
		c.fail(c.addFile(group, name))
		return
	}
	if !info.IsDir() {
		return
	}
	if group == KeylimeSettings && safefs.CheckRootOwned(source, info) != nil {
		c.fail(untrustedTree{collector: c, group: group, title: name, skip: skip}.add(name, source))
		return
	}
	entries, err := os.ReadDir(source)
	c.fail(err)
	for _, entry := range entries {
		child := path.Join(name, entry.Name())
		isSkipped := skip != nil && skip(child)
		if !isSkipped && !isSymlinkToDirectory(entry, c.Path(child)) {
			c.addTree(group, child, skip)
		}
	}
}

func isSymlinkToDirectory(entry fs.DirEntry, path string) bool {
	info, err := os.Stat(path)
	return entry.Type() == fs.ModeSymlink && err == nil && info.IsDir()
}

// addFile adds one of the machine's files, which must exist.
func (c *collector) addFile(group Group, name string) error {
	if !path.IsAbs(name) {
		return fmt.Errorf("the path %s is relative", name)
	}
	source := c.Path(name)
	info, err := os.Stat(source)
	if err != nil {
		return err
	}
	if info.Size() > maxFileSize {
		c.leaveOutLargeFile(name)
		return nil
	}
	content, err := safefs.ReadFile(source, maxFileSize)
	if err != nil {
		return err
	}
	if err := c.addClosedAncestors(group, name); err != nil {
		return err
	}
	if group != MachineFiles && isLinkIntoClosedDir(source) { // OpenBao's files must stay readable for its user
		info = ownerOnly{info}
	}
	return c.addContent(group, name, source, info, content)
}

// addClosedAncestors adds each directory above a file that keeps other users out. A restore would otherwise create
// it as an open one.
func (c *collector) addClosedAncestors(group Group, name string) error {
	for dir := path.Dir(path.Dir(name)); dir != "/"; dir = path.Dir(dir) {
		info, err := os.Stat(c.Path(dir))
		if err == nil && isClosed(info) {
			err = c.addEntry(group, dir, info, nil)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func isClosed(dir fs.FileInfo) bool { return dir.Mode()&0o001 == 0 }

// isLinkIntoClosedDir reports whether a symlink leads to a file that only a directory protects. The archive has
// the content under the symlink's name, and so lacks that directory.
func isLinkIntoClosedDir(source string) bool {
	target, err := filepath.EvalSymlinks(source)
	if err != nil {
		return true
	}
	for dir := filepath.Dir(target); !strings.HasPrefix(source, dir+"/") && dir != "/"; dir = filepath.Dir(dir) {
		if info, err := os.Stat(dir); err != nil || isClosed(info) {
			return true
		}
	}
	return false
}

// ownerOnly describes a file as if only its owner had access.
type ownerOnly struct{ fs.FileInfo }

// Mode implements fs.FileInfo.
func (o ownerOnly) Mode() fs.FileMode { return o.FileInfo.Mode() &^ 0o077 }

func (c *collector) leaveOutLargeFile(name string) {
	c.leaveOut(fmt.Sprintf("%s, which is larger than %d MiB", name, maxFileSize>>20))
}

// addContent adds a file that was read from source, after its directory, unless no backup may have it.
func (c *collector) addContent(group Group, name, source string, info fs.FileInfo, content []byte) error {
	if keylime.IsManaged(content) { // omen-agent writes it again, together with the certificates that it names
		return nil
	}
	if isSSHKey(source, content) {
		c.leaveOut(name + ", which has an SSH key")
		return nil
	}
	if c.mayBeSSHKey(name, source, content) {
		c.leaveOut(name + ", which may be an SSH key, because it has no certificate and no server's configuration names it")
		return nil
	}
	dirInfo, err := os.Stat(filepath.Dir(source))
	if err != nil {
		return err
	}
	if err := c.addEntry(group, path.Dir(name), dirInfo, nil); err != nil {
		return err
	}
	return c.addEntry(group, name, info, content)
}

// addEntry adds one file or directory with the owner and mode in info, unless the archive has it already.
func (c *collector) addEntry(group Group, name string, info fs.FileInfo, content []byte) error {
	header, err := newHeader(group, name, info)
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

func newHeader(group Group, name string, info fs.FileInfo) (*tar.Header, error) {
	header, err := tar.FileInfoHeader(info, "")
	if err != nil {
		return nil, err
	}
	header.Name = string(group) + path.Clean(name)
	return header, nil
}
