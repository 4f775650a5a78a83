// SPDX-License-Identifier: Apache-2.0

package pluginbinary

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/must"
)

func TestDetectChangeNeedsReadableBinaryAndPinnedChecksum(t *testing.T) {
	dir := t.TempDir()
	must.OK(t, os.WriteFile(filepath.Join(dir, "plugin"), []byte("binary"), 0o600))
	must.OK(t, os.Mkdir(filepath.Join(dir, "directory"), 0o700))
	sum := fmt.Sprintf("%x", sha256.Sum256([]byte("binary")))
	nodes := openbao.Nodes{{}, {PluginDir: t.TempDir()}, {PluginDir: dir}}
	for name, tc := range map[string]struct {
		command, checksum string
		wantChange        bool
		wantErr           error
	}{
		"unchanged":                {"plugin", sum, false, nil},
		"changed":                  {"plugin", "other", true, nil},
		"not pinned":               {"plugin", "", false, errNotPinned},
		"missing":                  {"missing", sum, false, errBinaryNotLocal},
		"unreadable":               {"directory", sum, false, syscall.EISDIR},
		"in the working directory": {"binary.go", sum, false, errBinaryNotLocal},
	} {
		changed, err := DetectChange(&openbao.CatalogEntry{Command: tc.command, SHA256: tc.checksum}, nodes)
		if (changed != nil) != tc.wantChange || !errors.Is(err, tc.wantErr) {
			t.Errorf("%s: got %v, %v", name, changed, err)
		}
	}
}
