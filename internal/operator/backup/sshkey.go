// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"bytes"
	"crypto/tls"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/util/safefs"
)

// isSSHKey reports whether a file is known to have a private key for SSH.
func isSSHKey(path string, content []byte) bool {
	if bytes.Contains(content, []byte("BEGIN OPENSSH PRIVATE KEY")) || bytes.HasPrefix(content, []byte("PuTTY-User-Key-File")) {
		return true
	}
	if !bytes.Contains(content, []byte("PRIVATE KEY")) {
		return false
	}
	public, _ := safefs.ReadFile(path+".pub", maxTextSize) // most files have none
	hasPublicHalf := bytes.HasPrefix(public, []byte("ssh-")) || bytes.HasPrefix(public, []byte("ecdsa-sha2-"))
	return hasPublicHalf || strings.HasPrefix(filepath.Base(path), "id_")
}

// mayBeSSHKey reports whether a file is a private key in a PEM format, and has no other known use. SSH and TLS
// share those formats. name is the file's path in the archive, and source its path on the machine.
func (m Machine) mayBeSSHKey(name, source string, content []byte) bool {
	isPEM := bytes.HasPrefix(bytes.TrimSpace(content), []byte("-----BEGIN "))
	if !isPEM || !bytes.Contains(content, []byte("PRIVATE KEY-----")) {
		return false
	}
	return !m.isConfiguredKey(name) && !hasCertificate(filepath.Dir(source), content)
}

// isConfiguredKey reports whether OpenBao's or Keylime's configuration, or a job's BAO_CLIENT_KEY, names a file.
func (m Machine) isConfiguredKey(name string) bool {
	isSeparator := func(r rune) bool { return strings.ContainsRune(" \t\r\n\"'=,[]", r) }
	// Keylime's paths may be relative to its tls_dir.
	isKeylimeFile := strings.HasPrefix(name, keylime.ConfigDir+"/")
	namesFile := func(word string) bool { return word == name || (isKeylimeFile && path.Base(word) == path.Base(name)) }
	for _, line := range m.readLines(path.Dir(ServerConfigFile)+"/*", keylime.ConfigDir+"/*.conf", keylime.ConfigDir+"/*.conf.d/*") {
		if slices.ContainsFunc(strings.FieldsFunc(line, isSeparator), namesFile) {
			return true
		}
	}
	return slices.ContainsFunc(m.readLines(ConfigDir+"/*.env", Profile), func(line string) bool {
		return strings.Contains(line, "_CLIENT_KEY=") && slices.Contains(strings.FieldsFunc(line, isSeparator), name)
	})
}

// readLines returns the lines of the files that match the patterns.
func (m Machine) readLines(patterns ...string) (lines []string) {
	for _, pattern := range patterns {
		names, _ := filepath.Glob(m.Path(pattern)) // the patterns are valid
		for _, name := range names {
			text, _ := safefs.ReadFile(name, maxTextSize) // the job fails when it cannot save that file
			lines = slices.AppendSeq(lines, strings.SplitSeq(string(text), "\n"))
		}
	}
	return lines
}

// hasCertificate reports whether a file in dir has a certificate for a private key.
func hasCertificate(dir string, key []byte) bool {
	entries, _ := os.ReadDir(dir) // the result then says that the key was left out
	return slices.ContainsFunc(entries, func(entry os.DirEntry) bool {
		certificate, _ := safefs.ReadFile(filepath.Join(dir, entry.Name()), maxTextSize) // likewise
		_, err := tls.X509KeyPair(certificate, key)
		return err == nil
	})
}
