// SPDX-License-Identifier: Apache-2.0

package crash

import (
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

// A simDisk is a file system of which some is on the platters and some only in
// memory. What fsync has not asked for may be lost or kept, piece by piece; only
// this holds: one call on one folder is whole or not at all, and a rename into
// another folder never loses both names.
type simDisk struct {
	root         *inode
	pending      []*dirChange // entries that no fsync has made durable, in their order
	createdFiles []*inode     // createdFiles whose contents were written here
}

// inode is a file, link or folder. Contents and rights are there twice: as
// processes see them, and as they are on the platters.
type inode struct {
	kind                    fs.FileMode // fs.ModeDir, fs.ModeSymlink or 0
	target                  string      // of a link; it is written with its entry
	cached, durable         attributes
	entries, durableEntries map[string]*inode // of a folder: as seen, and durable
}

type attributes struct {
	content  string
	mode     fs.FileMode
	uid, gid int
}

// dirChange is what one call does to the entries of one folder: a name and what it
// means from then on, nil for nothing.
type dirChange struct {
	dir       *inode
	names     []string
	nodes     []*inode
	dependsOn *dirChange // the other half of a rename: this one is never kept without it
}

func newDirInode(mode fs.FileMode) *inode {
	n := &inode{kind: fs.ModeDir, entries: map[string]*inode{}, durableEntries: map[string]*inode{}}
	n.cached.mode = mode
	n.durable = n.cached
	return n
}

// readDisk is a disk with what is below a folder, all of it durable.
func readDisk(top string) (*simDisk, error) {
	root, err := readInode(top)
	return &simDisk{root: root}, err
}

func readInode(name string) (*inode, error) {
	info, err := os.Lstat(name)
	if err != nil {
		return nil, err
	}
	stat := info.Sys().(*syscall.Stat_t)
	n := &inode{kind: info.Mode().Type(), cached: attributes{mode: info.Mode().Perm(), uid: int(stat.Uid), gid: int(stat.Gid)}}
	switch n.kind {
	case fs.ModeSymlink:
		n.target, err = os.Readlink(name)
	case fs.ModeDir:
		n.entries, n.durableEntries = map[string]*inode{}, map[string]*inode{}
		var dirEntries []os.DirEntry
		dirEntries, err = os.ReadDir(name)
		for _, entry := range dirEntries {
			child, err := readInode(filepath.Join(name, entry.Name()))
			if err != nil {
				return nil, err
			}
			n.entries[entry.Name()], n.durableEntries[entry.Name()] = child, child
		}
	default:
		var data []byte
		data, err = os.ReadFile(name)
		n.cached.content = string(data)
	}
	n.durable = n.cached
	return n, err
}

// lookup resolves a path as it is seen; the installer's calls never go through a
// link here, and where they do the caller is told.
func (d *simDisk) lookup(name string) (*inode, error) {
	n := d.root
	for part := range strings.SplitSeq(strings.Trim(name, "/"), "/") {
		if part == "" {
			continue
		}
		if n.kind != fs.ModeDir || n.entries[part] == nil {
			return nil, fmt.Errorf("%s: nothing is there", name)
		}
		n = n.entries[part]
	}
	return n, nil
}

func (d *simDisk) lookupParent(name string) (*inode, string, error) {
	n, err := d.lookup(path.Dir(name))
	return n, path.Base(name), err
}

// record makes a change that is seen at once and durable after fsync.
func (d *simDisk) record(c *dirChange) *dirChange {
	c.apply(c.dir.entries)
	d.pending = append(d.pending, c)
	return c
}

func (c *dirChange) apply(entries map[string]*inode) {
	for i, name := range c.names {
		if c.nodes[i] == nil {
			delete(entries, name)
		} else {
			entries[name] = c.nodes[i]
		}
	}
}

// sync makes durable what fsync of n does: contents and rights, and of a folder
// the entries.
func (d *simDisk) sync(n *inode) {
	n.durable = n.cached
	if n.kind != fs.ModeDir {
		return
	}
	needed := map[*dirChange]bool{}
	for _, c := range d.pending {
		if c.dir == n {
			needed[c], needed[c.dependsOn] = true, true
		}
	}
	var stillPending []*dirChange
	for _, c := range d.pending {
		if needed[c] {
			c.apply(c.dir.durableEntries)
		} else {
			stillPending = append(stillPending, c)
		}
	}
	d.pending = stillPending
}

// dataLoss is what a power cut does to contents and rights that were not fsynced.
type dataLoss int

const (
	dataKept      dataLoss = iota
	dataTruncated          // half of the content
	dataLost               // all of it
)

// imageAfterPowerLoss is the disk that a power cut leaves when it keeps these changes.
func (d *simDisk) imageAfterPowerLoss(keep func(i int) bool, loss dataLoss) *diskImage {
	chosen := map[*dirChange]bool{}
	for i, c := range d.pending {
		if keep(i) {
			chosen[c] = true
			if c.dependsOn != nil {
				chosen[c.dependsOn] = true
			}
		}
	}
	var changes []*dirChange
	for _, c := range d.pending {
		if chosen[c] {
			changes = append(changes, c)
		}
	}
	im := diskImage{}
	im.add("", d.root, changes, loss)
	return &im
}

// diskImage is a disk as it is found after the power is back: path to what is there.
type diskImage map[string]imageEntry

type imageEntry struct {
	attributes
	kind   fs.FileMode
	target string
	node   *inode // a file with two names is one
}

func (im diskImage) add(name string, n *inode, changes []*dirChange, loss dataLoss) {
	entry := imageEntry{attributes: n.durable, kind: n.kind, target: n.target, node: n}
	switch loss {
	case dataKept:
		entry.attributes = n.cached
	case dataTruncated:
		if entry.content != n.cached.content {
			entry.content = n.cached.content[:len(n.cached.content)/2]
		}
	case dataLost:
	}
	im[name] = entry
	if n.kind != fs.ModeDir {
		return
	}
	entries := maps.Clone(n.durableEntries)
	for _, c := range changes {
		if c.dir == n {
			c.apply(entries)
		}
	}
	for childName, node := range entries {
		if name == "" && childName == "run" { // is in memory
			node = newDirInode(0o755)
		}
		im.add(name+"/"+childName, node, changes, loss)
	}
}

// writeTo makes an image a folder.
func (im diskImage) writeTo(root string) error {
	written := map[*inode]string{}
	for _, name := range slices.Sorted(maps.Keys(im)) {
		err := error(nil)
		if first, ok := written[im[name].node]; ok {
			err = os.Link(first, root+name)
		} else {
			err = im[name].writeTo(root + name)
		}
		if err != nil {
			return err
		}
		written[im[name].node] = root + name
	}
	return nil
}

func (e imageEntry) writeTo(name string) error {
	var err error
	switch e.kind {
	case fs.ModeDir:
		err = os.Mkdir(name, 0o700)
	case fs.ModeSymlink:
		err = os.Symlink(e.target, name)
	default:
		err = os.WriteFile(name, []byte(e.content), 0o600)
	}
	if err == nil {
		err = os.Lchown(name, e.uid, e.gid)
	}
	if err != nil || e.kind == fs.ModeSymlink {
		return err
	}
	return os.Chmod(name, e.mode)
}

// fingerprint tells images apart.
func (im diskImage) fingerprint() string {
	var sb strings.Builder
	for _, name := range slices.Sorted(maps.Keys(im)) {
		fmt.Fprintf(&sb, "%q %+v\n", name, im[name])
	}
	return sb.String()
}
