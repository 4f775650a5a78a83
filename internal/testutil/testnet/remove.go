// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"os"
	"path/filepath"
	"slices"
)

// RemoveHost stops a host and its TPM, and frees the memory of its files.
func (n *Network) RemoveHost(h *Host) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.hosts = slices.DeleteFunc(n.hosts, func(other *Host) bool { return other == h })
	n.logs = slices.DeleteFunc(n.logs, func(log logFile) bool { return log.host == h })
	if err := h.close(); err != nil {
		return err
	}
	return os.RemoveAll(filepath.Join(n.dir, "hosts", h.Name))
}
