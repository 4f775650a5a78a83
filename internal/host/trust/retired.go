// SPDX-License-Identifier: Apache-2.0

package trust

import (
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/x509util"
)

// A joined host keeps a list of retired roots, so that a later join does not trust them again by
// accident. The file is in the join directory, and has one SHA-256 fingerprint per line.
const (
	retiredRootsFile = "retired-roots"
	maxRetiredRoots  = 256
)

// RetiredRoots returns the fingerprints that [RetireRoots] has recorded in a join directory.
func RetiredRoots(dir string) ([]string, error) { return readDigests(dir, retiredRootsFile) }

// RetireRoots adds roots to the list of retired roots in a join directory. Call it before removing
// the roots from their CA file, so that a crash cannot leave a removed root unlisted. A listed root
// remains trusted for as long as it is in the CA file.
func RetireRoots(dir string, roots []*x509.Certificate) error {
	return addDigests(dir, retiredRootsFile, x509util.Fingerprints(roots))
}

// listenerHistoryFile lists the digests of replaced join documents and of withdrawn listener CAs.
const listenerHistoryFile = "listener-history"

// ListenerHistory returns the digests that [RetireDocument] has recorded in a join directory.
func ListenerHistory(dir string) ([]string, error) { return readDigests(dir, listenerHistoryFile) }

// RetireDocument records that a join document is being replaced, and which listener CAs go with it.
func RetireDocument(dir string, document []byte, withdrawn []*x509.Certificate) error {
	return addDigests(dir, listenerHistoryFile, append(x509util.Fingerprints(withdrawn), joindoc.Digest(document)))
}

func readDigests(dir, name string) ([]string, error) {
	data, err := safefs.ReadFile(filepath.Join(dir, name), statedir.MaxFileSize)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the list %s: %w", name, err)
	}
	return strings.Fields(string(data)), nil
}

func addDigests(dir, name string, added []string) error {
	if len(added) == 0 || filepath.Base(dir) != joindoc.DirName {
		return nil
	}
	recorded, err := readDigests(dir, name)
	if err != nil {
		return err
	}
	digests := slices.Clone(recorded)
	for _, digest := range added {
		if !slices.Contains(digests, digest) {
			digests = append(digests, digest)
		}
	}
	if len(digests) == len(recorded) {
		return nil
	}
	newest := digests[max(0, len(digests)-maxRetiredRoots):]
	file := safefs.File{Mode: 0o644, UID: os.Geteuid(), GID: os.Getegid(), Content: []byte(strings.Join(newest, "\n") + "\n")}
	return statedir.ReplaceDurably(filepath.Join(dir, name), file)
}
