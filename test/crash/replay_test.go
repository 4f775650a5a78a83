// SPDX-License-Identifier: Apache-2.0

package crash

import (
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"strings"
)

// replay applies c to the disk. It ignores failed calls and calls on files outside root.
func (d *simDisk) replay(c call, root string) error {
	if c.returnValue < 0 || !c.isUnder(root) {
		return nil
	}
	var names []string
	for _, name := range c.paths() {
		names = append(names, strings.TrimPrefix(name, root))
	}
	var err error
	switch c.name {
	case "openat", "openat2":
		err = d.open(names[0], c)
	case "write":
		err = d.appendContent(names[0], c.args[1][:c.returnValue])
	case "fsync", "fdatasync":
		var n *inode
		n, err = d.lookup(names[0])
		if err == nil {
			d.sync(n)
		}
	case "mkdirat", "mkdir":
		var mode fs.FileMode
		mode, err = parseOctalMode(c.args[len(c.args)-1])
		if err == nil {
			err = d.setEntry(names[0], newDirInode(mode))
		}
	case "symlinkat", "symlink":
		err = d.setEntry(names[0], &inode{kind: fs.ModeSymlink, target: c.args[0]})
	case "linkat", "link":
		var n *inode
		n, err = d.lookup(names[0])
		if err == nil {
			err = d.setEntry(names[1], n)
		}
	case "unlinkat", "unlink", "rmdir":
		err = d.setEntry(names[0], nil)
	case "renameat", "renameat2", "rename":
		err = d.rename(names[0], names[1], strings.Contains(strings.Join(c.args, " "), "RENAME_EXCHANGE"))
	case "fchown", "fchmod":
		err = d.setAttributes(names[0], c)
	default:
		err = fmt.Errorf("unsupported system call")
	}
	if err != nil {
		return fmt.Errorf("replay %v: %w", c, err)
	}
	return nil
}

func parseOctalMode(text string) (fs.FileMode, error) {
	mode, err := strconv.ParseUint(text, 8, 32)
	return fs.FileMode(mode), err
}

// open creates the file if c has O_CREAT. It rejects O_TRUNC, because the installer must never
// overwrite a file in place.
func (d *simDisk) open(name string, c call) error {
	flags := strings.Join(c.args[2:], ",")
	if strings.Contains(flags, "O_TRUNC") {
		return fmt.Errorf("a file is overwritten in place")
	}
	if _, err := d.lookup(name); err == nil || !strings.Contains(flags, "O_CREAT") {
		// Nothing is created. This case also covers directories that are opened through a symlink.
		return nil
	}
	n := &inode{}
	_, modeArg, ok := strings.Cut(flags, "mode=")
	if !ok {
		modeArg = c.args[3]
	}
	modeArg, _, _ = strings.Cut(modeArg, ",")
	mode, err := parseOctalMode(modeArg)
	if err != nil {
		return err
	}
	n.cached.mode = mode
	n.durable = n.cached
	d.createdFiles = append(d.createdFiles, n)
	return d.setEntry(name, n)
}

// appendContent appends to a file that was created during the replay. The installer writes every
// file once, from the beginning, so a write to any other file is an error.
func (d *simDisk) appendContent(name, data string) error {
	n, err := d.lookup(name)
	if err != nil {
		return err
	}
	if slices.Contains(d.createdFiles, n) {
		n.cached.content += data
		return nil
	}
	return fmt.Errorf("a file is overwritten in place")
}

// setEntry binds name to n, or removes name if n is nil.
func (d *simDisk) setEntry(name string, n *inode) error {
	dir, base, err := d.lookupParent(name)
	if err != nil {
		return err
	}
	d.record(&dirChange{dir: dir, names: []string{base}, nodes: []*inode{n}})
	return nil
}

func (d *simDisk) rename(from, to string, exchange bool) error {
	source, oldName, err := d.lookupParent(from)
	if err != nil {
		return err
	}
	target, newName, err := d.lookupParent(to)
	if err != nil {
		return err
	}
	moved := source.entries[oldName]
	replaced := target.entries[newName]
	switch {
	case moved == nil:
		return fmt.Errorf("%s does not exist", from)
	case moved == replaced: // renaming between hard links to one file is a no-op
	case source == target && exchange:
		d.record(&dirChange{dir: source, names: []string{oldName, newName}, nodes: []*inode{replaced, moved}})
	case source == target:
		d.record(&dirChange{dir: source, names: []string{oldName, newName}, nodes: []*inode{nil, moved}})
	case exchange:
		return fmt.Errorf("RENAME_EXCHANGE across directories is not supported")
	default:
		linked := d.record(&dirChange{dir: target, names: []string{newName}, nodes: []*inode{moved}})
		d.record(&dirChange{dir: source, names: []string{oldName}, nodes: []*inode{nil}, dependsOn: linked})
	}
	return nil
}

func (d *simDisk) setAttributes(name string, c call) error {
	n, err := d.lookup(name)
	if err != nil {
		return err
	}
	if c.name == "fchmod" {
		n.cached.mode, err = parseOctalMode(c.args[1])
		return err
	}
	n.cached.uid, err = strconv.Atoi(c.args[1])
	if err != nil {
		return err
	}
	n.cached.gid, err = strconv.Atoi(c.args[2])
	return err
}

// possibleImages returns the distinct disk images that a power loss could leave now. With n pending
// directory changes, it tries these survivors: no change, all changes, one change, and all changes
// but one. For each choice, it keeps all, half or none of the unsynced file data. That makes at
// most 3*(2n+2) images.
func (d *simDisk) possibleImages() []labeledImage {
	n := len(d.pending)
	rules := []survivalRule{
		{"no entry kept", func(int) bool { return false }},
		{"every entry kept", func(int) bool { return true }},
	}
	for target, c := range d.pending {
		if n == 1 {
			break
		}
		rules = append(rules,
			survivalRule{fmt.Sprintf("only %v kept", c.names), func(i int) bool { return i == target }},
			survivalRule{fmt.Sprintf("only %v lost", c.names), func(i int) bool { return i != target }})
	}
	seen := map[string]bool{}
	var images []labeledImage
	for _, rule := range rules {
		for loss, lossLabel := range []string{dataKept: "contents kept", dataTruncated: "contents truncated", dataLost: "contents lost"} {
			im := d.imageAfterPowerLoss(rule.keep, dataLoss(loss))
			if key := im.fingerprint(); !seen[key] {
				seen[key] = true
				images = append(images, labeledImage{im, rule.name + ", " + lossLabel})
			}
		}
	}
	return images
}

// A survivalRule selects the pending directory changes that survive a power loss.
type survivalRule struct {
	name string
	keep func(i int) bool
}

// A labeledImage is a disk image with a description of what was lost.
type labeledImage struct {
	*diskImage
	label string
}
