// SPDX-License-Identifier: Apache-2.0

package proof

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// The location of a real Ubuntu 24.04 event log. It has 116 events in 45 kB, and covers firmware,
// shim, GRUB and kernel.
const (
	ubuntuModule = "github.com/google/go-eventlog@v0.0.2"
	ubuntuFile   = "testdata/eventlogs/tpm/ubuntu-2404-amd-sevsnp.bin"
)

// UbuntuLog reads a real event log from the Go module cache.
func UbuntuLog(ctx context.Context) ([]byte, error) {
	cmd := exec.CommandContext(ctx, "go", "mod", "download", "-json", ubuntuModule)
	// Run outside the module, because the log is not a build dependency.
	cmd.Dir = os.TempDir()
	output, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("download %s: %w: %s", ubuntuModule, err, output)
	}
	var module struct{ Dir string }
	if err := json.Unmarshal(output, &module); err != nil {
		return nil, fmt.Errorf("download %s: %w", ubuntuModule, err)
	}
	return os.ReadFile(filepath.Join(module.Dir, ubuntuFile))
}
