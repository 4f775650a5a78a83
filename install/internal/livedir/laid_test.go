// SPDX-License-Identifier: Apache-2.0

package livedir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/util/safefs"
)

// a bench is a folder in which people have files too.
type bench struct {
	*testing.T
	path   string
	folder *Folder
}

func newBench(t *testing.T) *bench {
	t.Helper()
	root := t.TempDir()
	folder, err := Make(root, "/etc/web/omen")
	b := &bench{t, filepath.Join(root, "etc/web/omen"), folder}
	b.must(err)
	t.Cleanup(func() { folder.Close() })
	b.must(os.WriteFile(filepath.Join(b.path, "notes.txt"), []byte("people's"), 0o640))
	return b
}

func (b *bench) must(err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

func file(name, text string) File {
	return File{File: safefs.File{Name: name, Mode: 0o600, UID: os.Geteuid(), GID: os.Getegid(), Content: []byte(text)}}
}

// holds is what the folder has, but for what waits in it.
func (b *bench) holds() string {
	b.Helper()
	entries, err := os.ReadDir(b.path)
	b.must(err)
	var all []string
	for _, entry := range entries {
		if entry.Name() == NextName {
			continue
		}
		text, err := os.Readlink(filepath.Join(b.path, entry.Name()))
		if err != nil {
			var content []byte
			content, err = os.ReadFile(filepath.Join(b.path, entry.Name()))
			text = string(content)
		}
		b.must(err)
		all = append(all, entry.Name()+"="+text)
	}
	return strings.Join(all, " ")
}

func (b *bench) want(want string) {
	b.Helper()
	if got := b.holds(); got != want {
		b.Errorf("the folder has %s, not %s", got, want)
	}
}

func (b *bench) inode(name string) uint64 {
	b.Helper()
	var stat unix.Stat_t
	b.must(unix.Lstat(filepath.Join(b.path, name), &stat))
	return stat.Ino
}

// TestThereAndBack: the next files take the places of the ones before, which come back as
// the very same files; what people have in the folder stays.
func TestThereAndBack(t *testing.T) {
	b := newBench(t)
	key := File{File: safefs.File{Name: "web.key"}, Link: "/run/keys/1"}
	first := []File{file("old.pem", "0"), key, file("web.crt", "1")}
	b.must(b.folder.Stage(first, nil))
	b.want("notes.txt=people's")
	b.must(b.folder.Turn(first, nil))
	b.must(b.folder.Clear())
	b.want("notes.txt=people's old.pem=0 web.crt=1 web.key=/run/keys/1")
	before := b.inode("web.crt")

	key.Link = "/run/keys/2"
	next := []File{file("both.pem", "2"), key, file("web.crt", "2")}
	b.must(b.folder.Stage(next, []string{"old.pem"}))
	b.must(b.folder.Turn(next, []string{"old.pem"}))
	b.want("both.pem=2 notes.txt=people's web.crt=2 web.key=/run/keys/2")
	if !b.folder.Holds(next, []string{"old.pem"}) || b.folder.Holds(first, nil) {
		t.Error("it does not know what it holds")
	}
	for range 2 { // it may be repeated
		b.must(b.folder.Back())
		b.want("notes.txt=people's old.pem=0 web.crt=1 web.key=/run/keys/1")
	}
	if b.inode("web.crt") != before {
		t.Error("another file is back")
	}
	if !b.folder.Holds(first, []string{"both.pem"}) {
		t.Error("it does not know the files that are back")
	}
	b.must(b.folder.Clear())
	if left, err := os.ReadDir(b.path); err != nil || len(left) != 4 {
		t.Errorf("left: %v, %v", left, err)
	}
	if err := b.folder.Back(); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("back without a stage: %v", err)
	}
}

// TestCutShort: wherever a turn ends in the middle, the way back has every file of before.
func TestCutShort(t *testing.T) {
	before := []File{file("a", "1"), file("b", "1"), file("c", "1")}
	next := []File{file("a", "2"), file("b", "2"), file("d", "2")}
	for cut := range len(next) + 1 {
		t.Run(fmt.Sprint(cut), func(t *testing.T) {
			b := newBench(t)
			b.must(b.folder.Stage(before, nil))
			b.must(b.folder.Turn(before, nil))
			b.must(b.folder.Stage(next, []string{"c"}))
			b.must(b.folder.Turn(next[:cut], nil))
			b.must(b.folder.Back())
			b.want("a=1 b=1 c=1 notes.txt=people's")
		})
	}
}

// TestClearedInPart: what is left of the way back takes no file away.
func TestClearedInPart(t *testing.T) {
	b := newBench(t)
	first := []File{file("a", "1"), file("b", "1")}
	b.must(b.folder.Stage(first, nil))
	b.must(b.folder.Turn(first, nil))
	b.must(b.folder.Clear())
	next := []File{file("a", "2"), file("b", "2")}
	b.must(b.folder.Stage(next, nil))
	b.must(b.folder.Turn(next, nil))
	b.must(os.Remove(filepath.Join(b.path, NextName, kept+"a")))
	b.must(b.folder.Back())
	b.want("a=2 b=1 notes.txt=people's")
}

// TestFilesOfPeople: what could not be put back is not read, and so not replaced.
func TestFilesOfPeople(t *testing.T) {
	for name, put := range map[string]func(path string) error{
		"a link":    func(path string) error { return os.Symlink("/etc/shadow", path) },
		"a folder":  func(path string) error { return os.Mkdir(path, 0o755) },
		"two names": func(path string) error { return os.Link(filepath.Join(filepath.Dir(path), "notes.txt"), path) },
		"too large": func(path string) error { return os.WriteFile(path, make([]byte, 101), 0o600) },
		"a pipe":    func(path string) error { return unix.Mkfifo(path, 0o600) },
	} {
		b := newBench(t)
		b.must(put(filepath.Join(b.path, "web.crt")))
		if found, err := b.folder.Found([]string{"web.crt"}, 100); !errors.Is(err, ErrOccupied) {
			t.Errorf("%s: %v, %v", name, found, err)
		}
	}
	b := newBench(t)
	found, err := b.folder.Found([]string{"notes.txt", "web.crt"}, 100)
	if err != nil || len(found) != 1 || string(found[0].Content) != "people's" || found[0].Mode != 0o640 {
		t.Errorf("%+v, %v", found, err)
	}
}

// TestDifferences names each harm to a file.
func TestDifferences(t *testing.T) {
	b := newBench(t)
	files := []File{file("a", "1"), file("b", "1"), file("c", "1"), {File: safefs.File{Name: "k"}, Link: "/run/k"}}
	b.must(b.folder.Stage(files, nil))
	b.must(b.folder.Turn(files, nil))
	b.must(b.folder.Clear())
	b.must(os.Remove(filepath.Join(b.path, "a")))
	b.must(os.WriteFile(filepath.Join(b.path, "b"), []byte("11"), 0o600))
	b.must(os.Chmod(filepath.Join(b.path, "c"), 0o644))
	var got []Difference
	for _, f := range files {
		got = append(got, b.folder.Differs(f))
	}
	if want := []Difference{Missing, Changed, Reowned, Same}; !slices.Equal(got, want) {
		t.Errorf("%v", got)
	}
	b.must(b.folder.Mend(files[2]))
	if b.folder.Differs(files[2]) != Same {
		t.Error("not mended")
	}
}

// TestNextOfSomebodyElse: a folder that root did not make is not looked into.
func TestNextOfSomebodyElse(t *testing.T) {
	b := newBench(t)
	b.must(os.Mkdir(filepath.Join(b.path, NextName), 0o777))
	b.must(os.Chmod(filepath.Join(b.path, NextName), 0o777))
	b.must(os.WriteFile(filepath.Join(b.path, NextName, "old.notes.txt"), []byte("theirs"), 0o600))
	if err := b.folder.Back(); err == nil {
		t.Error("went back to what somebody else had put there")
	}
	b.want("notes.txt=people's")
	b.must(b.folder.Stage(nil, nil)) // it is removed, and made anew
	b.must(b.folder.Clear())
}

// TestFolderThatWasHalfMade: what an interrupted installation has made on the way does not keep
// services out.
func TestFolderThatWasHalfMade(t *testing.T) {
	root := t.TempDir()
	if err := os.Mkdir(root+"/.way.omen-made", 0o700); err != nil {
		t.Fatal(err)
	}
	folder, err := Make(root, "/way/folder")
	if err != nil {
		t.Fatal(err)
	}
	defer folder.Close()
	for _, name := range []string{"/way", "/way/folder"} {
		if info, err := os.Stat(root + name); err != nil || info.Mode().Perm() != wayMode {
			t.Errorf("%s: %v, %v", name, info, err)
		}
	}
	if left, err := os.ReadDir(root); err != nil || len(left) != 1 {
		t.Errorf("left: %v, %v", left, err)
	}
}
