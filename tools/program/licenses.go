// SPDX-License-Identifier: Apache-2.0

package program

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
)

// licenseFilePattern matches the names of the files that hold a module's license terms.
var licenseFilePattern = regexp.MustCompile(`(?i)^(licen[cs]e|copying|notice|patents)([._-].*)?$`)

// Licenses returns the license texts of all modules that are linked into the program, including
// Go's standard library. The licenses require these texts to be distributed with the binary. source
// is the source tree in which the modules are resolved.
func (p Program) Licenses(ctx context.Context, source string) ([]byte, error) {
	var out bytes.Buffer
	root, err := goOutput(ctx, source, "env", "GOROOT")
	if err != nil {
		return nil, err
	}
	if err := appendLicenses(&out, "Go, "+p.Info.GoVersion, root); err != nil {
		return nil, err
	}
	modules := linkedModules(p.Info)
	args := []string{"list", "-m", "-f", "{{.Dir}}"}
	for _, module := range modules {
		args = append(args, module.Path)
	}
	dirs, err := goOutput(ctx, source, args...)
	if err != nil {
		return nil, err
	}
	for _, module := range modules {
		var dir string
		dir, dirs, _ = strings.Cut(dirs, "\n")
		if err := appendLicenses(&out, module.Path+" "+module.Version, dir); err != nil {
			return nil, err
		}
	}
	return out.Bytes(), nil
}

func appendLicenses(out *bytes.Buffer, name, dir string) error {
	files, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	before := out.Len()
	for _, file := range files {
		if file.IsDir() || !licenseFilePattern.MatchString(file.Name()) {
			continue
		}
		text, err := os.ReadFile(filepath.Join(dir, file.Name()))
		if err != nil {
			return err
		}
		fmt.Fprintf(out, "==== %s: %s\n\n%s\n\n", name, file.Name(), bytes.TrimSpace(text))
	}
	if out.Len() == before {
		return errors.New("find a licence of " + name)
	}
	return nil
}

// goOutput runs the go command in source and returns its trimmed output.
func goOutput(ctx context.Context, source string, args ...string) (string, error) {
	command := exec.CommandContext(ctx, "go", args...)
	command.Dir = source
	out, err := command.Output()
	if err != nil {
		return "", fmt.Errorf("go %s: %w", strings.Join(args, " "), err)
	}
	return strings.TrimSpace(string(out)), nil
}
