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

// A simDisk simulates a file system whose state is partly durable and partly only in the page
// cache. A power loss may independently keep or drop each change that was not fsynced. There are
// only two guarantees: one call's effect on one directory is atomic, and a rename across
// directories never loses both names.
type simDisk struct {
	root         *inode
	pending      []*dirChange // directory changes not yet fsynced, oldest first
	createdFiles []*inode     // files created during the replay
}

// An inode is a file, symlink or directory. It stores its attributes twice: the cached version that
// processes see, and the durable version on disk.
type inode struct {
	kind                    fs.FileMode // fs.ModeDir, fs.ModeSymlink, or 0 for a regular file
	target                  string      // symlink target, which needs no fsync of its own
	cached, durable         attributes
	entries, durableEntries map[string]*inode // cached and durable directory entries
}

type attributes struct {
	content  string
	mode     fs.FileMode
	uid, gid int
}

// A dirChange is the effect of one system call on one directory. It binds names[i] to nodes[i], or
// removes the name if the node is nil.
type dirChange struct {
	dir   *inode
	names []string
	nodes []*inode
	// dependsOn is the other half of a rename across directories. If a power loss drops dependsOn,
	// it also drops this change.
	dependsOn *dirChange
}

func newDirInode(mode fs.FileMode) *inode {
	n := &inode{kind: fs.ModeDir, entries: map[string]*inode{}, durableEntries: map[string]*inode{}}
	n.cached.mode = mode
	n.durable = n.cached
	return n
}

// readDisk loads the tree under top into a simDisk in which everything is durable.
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
		n.entries = map[string]*inode{}
		n.durableEntries = map[string]*inode{}
		var dirEntries []os.DirEntry
		dirEntries, err = os.ReadDir(name)
		for _, entry := range dirEntries {
			child, err := readInode(filepath.Join(name, entry.Name()))
			if err != nil {
				return nil, err
			}
			n.entries[entry.Name()] = child
			n.durableEntries[entry.Name()] = child
		}
	default:
		var data []byte
		data, err = os.ReadFile(name)
		n.cached.content = string(data)
	}
	n.durable = n.cached
	return n, err
}

// lookup resolves a path in the cached state. It does not follow symlinks, because the installer's
// calls never pass through one here. If a call does, lookup returns an error.
func (d *simDisk) lookup(name string) (*inode, error) {
	n := d.root
	for part := range strings.SplitSeq(strings.Trim(name, "/"), "/") {
		if part == "" {
			continue
		}
		if n.kind != fs.ModeDir || n.entries[part] == nil {
			return nil, fmt.Errorf("%s does not exist", name)
		}
		n = n.entries[part]
	}
	return n, nil
}

func (d *simDisk) lookupParent(name string) (*inode, string, error) {
	n, err := d.lookup(path.Dir(name))
	return n, path.Base(name), err
}

// record applies c to the cached entries, and queues it until the directory is fsynced.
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

// sync simulates fsync on n. It makes the attributes of n durable and, if n is a directory, its
// entries too.
func (d *simDisk) sync(n *inode) {
	n.durable = n.cached
	if n.kind != fs.ModeDir {
		return
	}
	needed := map[*dirChange]bool{}
	for _, c := range d.pending {
		if c.dir == n {
			needed[c] = true
			needed[c.dependsOn] = true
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

// dataLoss describes what a power loss does to file attributes that were not fsynced.
type dataLoss int

const (
	dataKept      dataLoss = iota
	dataTruncated          // only the first half of the content survives
	dataLost               // only the fsynced attributes survive
)

// imageAfterPowerLoss returns the disk contents after a power loss. keep selects, by index, the
// pending changes that survive.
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

// A diskImage is the contents of a disk after a power loss, keyed by path.
type diskImage map[string]imageEntry

type imageEntry struct {
	attributes
	kind   fs.FileMode
	target string
	node   *inode // identifies hard links to the same file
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
		if name == "" && childName == "run" { // /run is a tmpfs, so it comes back empty
			node = newDirInode(0o755)
		}
		im.add(name+"/"+childName, node, changes, loss)
	}
}

// writeTo creates the image's files in the real directory root.
func (im diskImage) writeTo(root string) error {
	written := map[*inode]string{}
	for _, name := range slices.Sorted(maps.Keys(im)) {
		var err error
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

// fingerprint returns a string that is used to deduplicate images.
func (im diskImage) fingerprint() string {
	var sb strings.Builder
	for _, name := range slices.Sorted(maps.Keys(im)) {
		fmt.Fprintf(&sb, "%q %+v\n", name, im[name])
	}
	return sb.String()
}
