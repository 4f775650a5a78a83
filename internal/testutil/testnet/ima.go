// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"crypto/sha1" //nolint:gosec // the template hash of IMA's ASCII list is SHA-1
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/google/go-tpm/tpm2"
	"golang.org/x/sys/unix"
)

const (
	// imaList is the path of a fake IMA measurement list. The kernel's own list describes the test
	// machine.
	imaList = "/run/ima/ascii_runtime_measurements"
	imaPCR  = 10
)

// resetIMA starts a new measurement list, as the kernel does at boot.
func (a *KeylimeAgent) resetIMA() error {
	a.digests = map[string][]string{}
	if err := a.Host.WriteFile(imaList, nil, 0o644); err != nil {
		return err
	}
	return a.Measure("boot_aggregate")
}

// Measure does what IMA does when a file is executed: it appends an ima-ng entry to the list and
// extends PCR 10. The file need not exist; its digest is derived from the path.
func (a *KeylimeAgent) Measure(path string) error {
	digest := sha256.Sum256([]byte("the content of " + path))
	line, extension := IMAEntry(path, digest)
	if err := a.appendIMA(line); err != nil {
		return err
	}
	a.digests[path] = []string{fmt.Sprintf("%x", digest)}
	return a.Host.TPM.Extend(imaPCR, tpm2.TPMAlgSHA256, extension)
}

// IMAEntry returns the line that IMA logs for a file, and the value with which it extends the SHA-256 bank of PCR 10.
func IMAEntry(path string, digest [sha256.Size]byte) (line string, extension []byte) {
	var template []byte
	for _, field := range []string{"sha256:\x00" + string(digest[:]), path + "\x00"} {
		template = binary.LittleEndian.AppendUint32(template, uint32(len(field)))
		template = append(template, field...)
	}
	templateHash := sha1.Sum(template) //nolint:gosec // see the import
	pcrDigest := sha256.Sum256(template)
	return fmt.Sprintf("%d %x ima-ng sha256:%x %s\n", imaPCR, templateHash, digest, path), pcrDigest[:]
}

func (a *KeylimeAgent) appendIMA(line string) error {
	list, err := a.Host.open(imaList, unix.O_WRONLY|unix.O_APPEND, 0)
	if err != nil {
		return err
	}
	defer func() { _ = list.Close() }()
	_, err = list.WriteString(line)
	return err
}

// Checksums returns the files that were measured since the last boot, in the format of sha256sum.
func (a *KeylimeAgent) Checksums() string {
	var list strings.Builder
	for path, digests := range a.digests {
		if strings.HasPrefix(path, "/") {
			fmt.Fprintf(&list, "%s  %s\n", digests[0], path)
		}
	}
	return list.String()
}

// RuntimePolicy returns a Keylime runtime policy, in JSON, that allows exactly the files measured
// since the last boot.
func (a *KeylimeAgent) RuntimePolicy() ([]byte, error) {
	type object = map[string]any
	return json.Marshal(object{
		"meta":              object{"version": 1, "generator": 3},
		"release":           0,
		"digests":           a.digests,
		"excludes":          []string{},
		"keyrings":          object{},
		"ima":               object{"ignored_keyrings": []string{}, "log_hash_alg": "sha1", "dm_policy": nil},
		"ima-buf":           object{},
		"verification-keys": "",
	})
}
