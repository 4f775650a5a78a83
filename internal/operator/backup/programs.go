// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/sysquery"
)

// RunProgram returns a program's output, without the final newline. An error includes its standard error.
func RunProgram(ctx context.Context, program string, args ...string) (string, error) {
	output, err := sysquery.Output(exec.CommandContext(ctx, program, args...))
	if err != nil {
		return "", fmt.Errorf("%s: %w", program, err)
	}
	return strings.TrimSpace(string(output)), nil
}

// RunSQL runs statements on an SQLite database, and returns the last line of their output. It waits for the
// database's lock. The server's user owns the file and its directory, so RunSQL follows no symlink in the file's
// own name, and runs no trigger. It also keeps the schema from calling sqlite3's own functions, of which edit
// starts any program.
func RunSQL(ctx context.Context, database, statements string, flags ...string) (output string, err error) {
	dir, err := filepath.EvalSymlinks(filepath.Dir(database))
	if err != nil {
		return "", err
	}
	if _, err := exec.LookPath("sqlite3"); err != nil {
		return "", errhint.Errorf("install the package sqlite3", "%w", err)
	}
	flags = append(flags, "-batch", "-bail", "-nofollow", "-init", os.DevNull, "-cmd", ".timeout 60000")
	flags = append(flags, "-cmd", ".dbconfig enable_trigger off", "-cmd", ".dbconfig trusted_schema off")
	flags = append(flags, "-cmd", "PRAGMA ignore_check_constraints = ON") // SQLite 3.40 trusts those regardless
	output, err = RunProgram(ctx, "sqlite3", append(flags, filepath.Join(dir, filepath.Base(database)), statements)...)
	if err != nil {
		return "", fmt.Errorf("%s: %w", database, err)
	}
	return output[strings.LastIndexByte(output, '\n')+1:], nil // sqlite3 prints the settings above first
}
