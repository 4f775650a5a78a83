// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"archive/tar"
	"bufio"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"os"
	"time"
)

// snapshotFacts describes a snapshot's file.
type snapshotFacts struct {
	sha256 string
	time   time.Time // when OpenBao wrote the snapshot
	hasKey bool      // whether it has the wanted key record
	size   uint64    // without compression
	nodes  int       // of the cluster at that time
}

// inspectSnapshot checks that a snapshot is complete. If keyID is not empty, it also looks for that key's
// record. OpenBao encrypts the values of its storage, but not their paths.
func inspectSnapshot(path, keyID string) (snapshotFacts, error) {
	file, err := os.Open(path)
	if err != nil {
		return snapshotFacts{}, err
	}
	defer file.Close()
	facts, err := readSnapshot(file, keyID)
	if err != nil {
		return facts, fmt.Errorf("%s is damaged, cut off, or not a snapshot of OpenBao: %w", path, err)
	}
	return facts, nil
}

func readSnapshot(r io.Reader, keyID string) (facts snapshotFacts, err error) {
	digest := sha256.New()
	plain, err := gzip.NewReader(bufio.NewReaderSize(io.TeeReader(r, digest), 1<<16))
	if err != nil {
		return facts, err
	}
	finder := newKeyFinder(keyID)
	isSealed := false
	for members := tar.NewReader(plain); ; {
		header, err := members.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return facts, err
		}
		facts.time = header.ModTime
		isSealed = header.Name == "SHA256SUMS.sealed" // OpenBao writes it last
		facts.size += uint64(header.Size)             //nolint:gosec // the reader rejects a negative size
		if header.Name == "meta.json" {
			facts.nodes, err = countNodes(members)
		} else if keyID != "" {
			_, err = io.Copy(finder, members) //nolint:gosec // the finder stores nothing
		}
		if err != nil {
			return facts, err
		}
	}
	if _, err := io.Copy(io.Discard, plain); err != nil { //nolint:gosec // gzip compares its checksum at the end
		return facts, err
	}
	if !isSealed {
		return facts, errors.New("it does not end with OpenBao's checksums")
	}
	facts.sha256 = hex.EncodeToString(digest.Sum(nil))
	facts.hasKey = finder.isFound
	return facts, nil
}

func countNodes(metadata io.Reader) (int, error) {
	var meta struct{ Configuration struct{ Servers []struct{} } }
	err := json.UnmarshalRead(io.LimitReader(metadata, maxTextSize), &meta)
	return len(meta.Configuration.Servers), err
}

// newKeyFinder looks for the path of a key's record, in a snapshot or in OpenBao's storage.
func newKeyFinder(keyID string) *textFinder { return &textFinder{text: []byte("/keys/" + keyID)} }

// A textFinder records whether a text occurs in what is written to it.
type textFinder struct {
	text, window []byte
	isFound      bool
}

// Write implements io.Writer.
func (f *textFinder) Write(p []byte) (int, error) {
	f.window = append(f.window, p...)
	f.isFound = f.isFound || bytes.Contains(f.window, f.text)
	tail := f.window[max(0, len(f.window)-len(f.text)):]
	f.window = append(f.window[:0], tail...)
	return len(p), nil
}
