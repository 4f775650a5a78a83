// SPDX-License-Identifier: Apache-2.0

package crash

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/keylime"
)

// The kinds of entry that can exist at the path from which services read their certificates.
const (
	pathAbsent    = "absent"
	pathIsSymlink = "symlink"
	pathIsDir     = "directory"
)

// hostState describes the certificate files that inspect found on a host.
type hostState struct {
	pathKind   string   // pathAbsent, pathIsSymlink or pathIsDir
	set        *certSet // certificate set that services read, or nil if the path is absent
	incomplete bool     // whether files are missing from the original directory
	dropIns    int      // number of managed Keylime drop-ins
}

func (state hostState) String() string {
	if state.set == nil {
		return state.pathKind
	}
	return state.pathKind + " to " + state.set.name
}

// open opens a path as a process on the host would, resolving symlinks within the host's root.
func (h *testHost) open(name string, flags uint64) (*os.File, error) {
	root, err := unix.Open(h.root, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(root)
	return openInRoot(root, name, flags)
}

func openInRoot(root int, name string, flags uint64) (*os.File, error) {
	for {
		fd, err := unix.Openat2(root, strings.TrimPrefix(name, "/"), &unix.OpenHow{Flags: flags | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT})
		if errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EINTR) {
			continue // the lookup raced with a rename, or was interrupted
		}
		if err != nil {
			return nil, &fs.PathError{Op: "open", Path: name, Err: err}
		}
		return os.NewFile(uintptr(fd), name), nil
	}
}

func (h *testHost) readFile(name string) ([]byte, unix.Stat_t, error) {
	var stat unix.Stat_t
	file, err := h.open(name, unix.O_RDONLY)
	if err != nil {
		return nil, stat, err
	}
	defer file.Close()
	if err := unix.Fstat(int(file.Fd()), &stat); err != nil {
		return nil, stat, err
	}
	content, err := io.ReadAll(file)
	return content, stat, err
}

// inspect examines the host as its services would if they started now. It returns an error if any
// files are incomplete or inconsistent.
func (h *testHost) inspect(p *configParser) (hostState, error) {
	state, err := h.inspectPath(h.installSet().Folder)
	err = errors.Join(err, h.checkCurrentSymlink(state), h.checkBundleLink())
	if err != nil {
		return state, err
	}
	state.dropIns, err = h.checkDropIns(p, state)
	return state, err
}

// checkCurrentSymlink checks that the "current" symlink points to the same certificate set that services
// read.
func (h *testHost) checkCurrentSymlink(state hostState) error {
	current, err := h.verifyCertSet(h.storeDir() + "/current")
	if errors.Is(err, fs.ErrNotExist) && (state.set == nil || state.set == h.originalSet) {
		return nil
	}
	if err == nil && (state.set == nil || state.set == current) {
		return nil
	}
	return errors.Join(fmt.Errorf("services read %v, but %s is current", state, setName(current)), err)
}

// checkBundleLink checks that bundleLink resolves to a file that contains the root CA. The symlink
// may be missing only if no certificate set was installed before the fault.
func (h *testHost) checkBundleLink() error {
	if _, err := os.Lstat(h.root + bundleLink); errors.Is(err, fs.ErrNotExist) && len(h.previousSets) == 0 {
		return nil
	}
	content, _, err := h.readFile(bundleLink)
	if err == nil && !strings.Contains(string(content), string(h.ca.RootPEM)) {
		err = errors.New("the root CA is missing")
	}
	if err != nil {
		return fmt.Errorf("CA bundle symlink: %w", err)
	}
	return nil
}

// inspectPath identifies and verifies the certificate set at the given path.
func (h *testHost) inspectPath(name string) (hostState, error) {
	info, err := os.Lstat(filepath.Join(h.root, name))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return hostState{pathKind: pathAbsent}, nil
	case err != nil:
		return hostState{}, err
	case info.IsDir():
		return h.inspectDir(name)
	case info.Mode()&fs.ModeSymlink == 0:
		return hostState{}, fmt.Errorf("%s is neither a directory nor a symlink", name)
	}
	set, err := h.verifyCertSet(name)
	return hostState{pathKind: pathIsSymlink, set: set}, err
}

// inspectDir verifies the certificate set at a path that is a directory and not a symlink. For
// Keylime, the directory must contain only unmodified original files. Missing files are reported in
// hostState.incomplete, and the caller decides whether that is an error.
func (h *testHost) inspectDir(name string) (hostState, error) {
	state := hostState{pathKind: pathIsDir, set: h.originalSet}
	if h.generalProfile {
		set, err := h.verifyCertSet(name)
		return hostState{pathKind: pathIsDir, set: set}, errors.Join(err, h.checkUnrelatedFiles(name, set))
	}
	if h.originalSet == nil {
		return state, fmt.Errorf("%s is unexpectedly a directory", name)
	}
	missing, err := h.checkOriginalDir(name)
	state.incomplete = missing > 0
	return state, err
}

// checkUnrelatedFiles checks that the operator's unrelated files are intact. If the operator's
// original certificates are in place, it also checks that no managed CA bundle is left in the
// directory.
func (h *testHost) checkUnrelatedFiles(name string, set *certSet) error {
	if h.originalSet == nil {
		return nil
	}
	for file, want := range h.originalSet.unrelatedFiles {
		if content, _, err := h.readFile(path.Join(name, file)); err != nil || string(content) != want {
			return errors.Join(fmt.Errorf("%s/%s differs from the original file", name, file), err)
		}
	}
	if _, err := os.Lstat(filepath.Join(h.root, name, keylime.BundleFile)); set == h.originalSet && err == nil {
		return errors.New("a managed file is left among the original files")
	}
	return nil
}

func (h *testHost) checkOriginalDir(name string) (missing int, err error) {
	entries, err := os.ReadDir(filepath.Join(h.root, name))
	if err != nil {
		return 0, err
	}
	for _, entry := range entries {
		content, _, err := h.readFile(path.Join(name, entry.Name()))
		if want, ok := h.originalSet.originalFiles[entry.Name()]; err != nil || !ok || want != string(content) {
			return 0, errors.Join(fmt.Errorf("%s/%s differs from the original file", name, entry.Name()), err)
		}
	}
	return len(h.originalSet.originalFiles) - len(entries), nil
}

// verifyCertSet identifies the certificate set in the named directory by its leaf certificates, and
// verifies that services could use all of its files.
func (h *testHost) verifyCertSet(name string) (*certSet, error) {
	for _, s := range h.allSets() {
		for certName, leaf := range s.leaves {
			content, _, err := h.readFile(path.Join(name, certName+".crt"))
			if err != nil {
				return nil, err
			}
			if !strings.HasPrefix(string(content), encodePEM(leaf)) {
				continue
			}
			if s.originalFiles == nil {
				return s, h.checkSetComplete(name, s)
			}
			if missing, err := h.checkOriginalGeneration(name); err != nil || missing > 0 {
				return s, errors.Join(fmt.Errorf("%s: %d files of the original set are missing", name, missing), err)
			}
			return s, nil
		}
	}
	return nil, fmt.Errorf("%s contains an unknown certificate", name)
}

// checkOriginalGeneration is like checkOriginalDir, for a directory that is reached through a
// symlink.
func (h *testHost) checkOriginalGeneration(name string) (missing int, err error) {
	for file, want := range h.originalSet.originalFiles {
		content, _, err := h.readFile(path.Join(name, file))
		if errors.Is(err, fs.ErrNotExist) {
			missing++
			continue
		}
		if err != nil || string(content) != want {
			return 0, errors.Join(fmt.Errorf("%s/%s differs from the original file", name, file), err)
		}
	}
	return missing, nil
}

func (h *testHost) checkSetComplete(name string, s *certSet) error {
	bundle, stat, err := h.readFile(path.Join(name, keylime.BundleFile))
	if err != nil {
		return err
	}
	if err := checkModeAndOwner(stat, keylime.BundleFile, 0o644, 0, 0); err != nil {
		return err
	}
	roots, intermediates, err := parseBundle(string(bundle))
	if err != nil {
		return err
	}
	for _, certName := range slices.Sorted(maps.Keys(s.leaves)) {
		if err := h.checkKeyPair(path.Join(name, certName), s.leaves[certName], x509.VerifyOptions{Roots: roots, Intermediates: intermediates, KeyUsages: s.leaves[certName].ExtKeyUsage}); err != nil {
			return fmt.Errorf("%s of %s: %w", certName, s.name, err)
		}
	}
	if h.generalProfile {
		if content, _, err := h.readFile(path.Join(name, combinedFile)); err != nil || string(content) != s.items[0].fileContent(combinedFile) {
			return errors.Join(fmt.Errorf("%s does not contain the key and the certificate", combinedFile), err)
		}
	}
	if h.originalSet == nil || h.generalProfile || h.isInStore(name) { // a generation has only Omen's files
		return h.checkDirModes(name)
	}
	if content, _, err := h.readFile(path.Join(name, unrelatedFile)); err != nil || string(content) != h.originalSet.originalFiles[unrelatedFile] {
		return errors.Join(fmt.Errorf("the operator's file %s is missing or changed", unrelatedFile), err)
	}
	return h.checkDirModes(name)
}

// checkDirModes checks that a service user can traverse all directories on the path to a
// certificate set.
func (h *testHost) checkDirModes(name string) error {
	dirs := []string{path.Dir(h.liveDir()), name}
	mode := fs.FileMode(0o755)
	if h.isInStore(name) {
		dirs = []string{install.DefaultStateDir, h.storeDir(), name}
		mode = 0o711
	}
	for _, dirPath := range dirs {
		dir, err := h.open(dirPath, unix.O_PATH|unix.O_DIRECTORY)
		if err != nil {
			return err
		}
		info, err := dir.Stat()
		dir.Close()
		if err != nil || info.Mode().Perm() != mode {
			return errors.Join(fmt.Errorf("%s: mode %o", dirPath, info.Mode().Perm()), err)
		}
	}
	return nil
}

// isInStore reports whether name is in the generation store, or is a symlink into it.
func (h *testHost) isInStore(name string) bool {
	target, err := os.Readlink(filepath.Join(h.root, name))
	return strings.HasPrefix(name, h.storeDir()) || err == nil && strings.HasPrefix(target, h.storeDir())
}

// checkKeyPair verifies a certificate, its key and, if keys are sealed, the sealed copy of the key.
func (h *testHost) checkKeyPair(name string, leaf *x509.Certificate, options x509.VerifyOptions) error {
	chain, stat, err := h.readFile(name + ".crt")
	if err != nil {
		return err
	}
	if err := checkModeAndOwner(stat, "certificate", 0o644, 0, 0); err != nil {
		return err
	}
	key, stat, err := h.readFile(name + ".key")
	if err != nil {
		return err
	}
	uid, gid := serviceUID, serviceGID
	if h.generalProfile {
		uid, gid = 0, 0
	}
	if err := checkModeAndOwner(stat, "key", 0o600, uid, gid); err != nil {
		return err
	}
	pair, err := tls.X509KeyPair(chain, key)
	if err != nil {
		return err
	}
	if !pair.Leaf.Equal(leaf) {
		return errors.New("the certificate belongs to a different set")
	}
	if _, err := pair.Leaf.Verify(options); err != nil {
		return err
	}
	if !h.sealedKeys || !h.isInStore(path.Dir(name)) {
		return nil
	}
	content, stat, err := h.readFile(name + ".sealed")
	if err != nil {
		return err
	}
	if string(content) != fakeSeal(string(key)) {
		return errors.New("the sealed key differs from the plaintext key")
	}
	return checkModeAndOwner(stat, "sealed key", 0o400, serviceUID, serviceGID)
}

func checkModeAndOwner(stat unix.Stat_t, description string, mode uint32, uid, gid int) error {
	if stat.Mode&0o7777 != mode || int(stat.Uid) != uid || int(stat.Gid) != gid {
		return fmt.Errorf("%s: mode %o of %d:%d, want %o of %d:%d", description, stat.Mode&0o7777, stat.Uid, stat.Gid, mode, uid, gid)
	}
	return nil
}

// checkDropIns parses each component's configuration as Keylime does, and checks that all
// referenced files are readable. It returns the number of components that have a managed drop-in.
func (h *testHost) checkDropIns(p *configParser, state hostState) (int, error) {
	count := 0
	for _, component := range h.keylimeComponents() {
		settings, err := p.settings(h.root, component)
		if err != nil {
			return count, err
		}
		dir, managed := settings["tls_dir"]
		if !managed {
			continue
		}
		count++
		if state.pathKind != pathIsSymlink {
			return count, fmt.Errorf("%s has a drop-in, but its certificate path is %s, want a symlink", component, state.pathKind)
		}
		for key, names := range settings {
			if strings.HasSuffix(key, "_cert") && names[0] == "default" {
				continue // this value comes from the main configuration file
			}
			if !strings.HasSuffix(key, "_cert") && !strings.HasSuffix(key, "_key") && !strings.HasSuffix(key, "_ca") {
				continue
			}
			for _, name := range names {
				if _, _, err := h.readFile(path.Join(dir[0], name)); err != nil {
					return count, fmt.Errorf("%s: %s: %w", component, key, err)
				}
			}
		}
	}
	return count, nil
}

func (h *testHost) keylimeComponents() []string {
	if h.generalProfile {
		return nil
	}
	if h.withServices {
		return []string{"registrar", "tenant", "verifier"}
	}
	return []string{"tenant"}
}
