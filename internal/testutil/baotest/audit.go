// SPDX-License-Identifier: Apache-2.0

package baotest

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// An AuditEntry holds the fields that tests need from one line of a node's audit log.
type AuditEntry struct {
	Type    string // "request" or "response"
	Error   string
	Request struct {
		ID            string
		Operation     string
		Path          string
		ForwardedFrom string `json:"forwarded_from"`
	}
}

// AuditFile returns the path of the node's audit log.
func (n *Node) AuditFile() string { return filepath.Join(n.dir, "audit.log") }

// AuditEntries returns the node's audit entries whose request path starts with prefix, oldest
// first.
func (n *Node) AuditEntries(prefix string) ([]AuditEntry, error) {
	file, err := os.Open(n.AuditFile())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }()
	var entries []AuditEntry
	scanner := bufio.NewScanner(file)
	scanner.Buffer(nil, 16<<20)
	for scanner.Scan() {
		var entry AuditEntry
		if err := json.Unmarshal(scanner.Bytes(), &entry); err != nil {
			return nil, fmt.Errorf("%s: audit: %w", n.Name, err)
		}
		if strings.HasPrefix(entry.Request.Path, prefix) {
			entries = append(entries, entry)
		}
	}
	return entries, scanner.Err()
}
