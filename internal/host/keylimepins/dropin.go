// SPDX-License-Identifier: Apache-2.0

package keylimepins

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/util/safefs"
)

// dropInHeader is stored on hosts, where it identifies omen-agent's file, so it must not be reworded.
const dropInHeader = "# omen-agent deletes this file when login_key is turned off. To pin other values, use systemctl edit.\n[Service]\n"

const maxDropInSize = 4 << 10

func dropInPath(root, unit string) string {
	return filepath.Join(root, "/etc/systemd/system", unit+".d", "50-omen-login-key.conf")
}

func writeDropIn(root, unit string, variables []string) error {
	file := dropInPath(root, unit)
	err := os.Mkdir(filepath.Dir(file), 0o755)
	if err == nil {
		err = os.Chmod(filepath.Dir(file), 0o755) //nolint:gosec // unit files are world-readable, whatever the umask
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	text := dropInHeader + "Environment=" + strings.Join(variables, "\nEnvironment=") + "\n"
	return safefs.WriteFileSynced(file, []byte(text), 0o644)
}

// Remove deletes the pins that [Ensure] has written. A file with any other content stays.
func Remove(ctx context.Context, root string) error {
	files, err := filepath.Glob(dropInPath(root, "*"))
	if err != nil {
		return err
	}
	hasRemoved := false
	for _, file := range files {
		if text, err := safefs.ReadFile(file, maxDropInSize); err != nil || !isUnedited(string(text)) {
			continue
		}
		if err := os.Remove(file); err != nil {
			return err
		}
		_ = syscall.Rmdir(filepath.Dir(file)) // fails if the site has drop-ins too
		hasRemoved = true
	}
	if !hasRemoved || root != "/" {
		return nil
	}
	return service.DaemonReload(ctx)
}

func isUnedited(text string) bool {
	rest, hasHeader := strings.CutPrefix(text, dropInHeader)
	for _, p := range pins {
		for _, value := range p.standard {
			rest = strings.TrimPrefix(rest, "Environment="+p.variable+"="+value+"\n")
		}
	}
	return hasHeader && rest == ""
}
