// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"os"
	"path/filepath"
	"slices"
)

// RemoveHost stops a host and its TPM, and frees the memory of its files.
func (w *World) RemoveHost(h *Host) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.hosts = slices.DeleteFunc(w.hosts, func(other *Host) bool { return other == h })
	w.logs = slices.DeleteFunc(w.logs, func(log logFile) bool { return log.host == h })
	if err := h.close(); err != nil {
		return err
	}
	return os.RemoveAll(filepath.Join(w.dir, "hosts", h.Name))
}
