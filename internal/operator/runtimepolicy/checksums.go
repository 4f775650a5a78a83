// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"fmt"
	"regexp"
	"strings"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

var (
	checksumsMagic = regexp.MustCompile(`^\x{feff}?\s*(#[^!]|[0-9a-fA-F]+$)`)
	checksumLine   = regexp.MustCompile(`^([0-9a-fA-F]{64}) [ *](.+)$`)
)

// addChecksums allows every file in the output of sha256sum.
func (l allowlist) addChecksums(file string) error {
	text, err := safefs.ReadFile(file, maxOutputSize)
	if err != nil {
		return err
	}
	for index, line := range strings.Split(strings.TrimPrefix(string(text), "\ufeff"), "\n") {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		fields := checksumLine.FindStringSubmatch(line)
		if fields == nil {
			return fmt.Errorf("line %d is not in the format of sha256sum", index+1)
		}
		digest := strings.ToLower(fields[1])
		name := fields[2]
		switch {
		case strings.HasPrefix(name, "/"):
			err = l.add(digest, installedPaths(name)...)
		case strings.HasPrefix(name, "memfd:"):
			err = l.add(digest, name)
		default:
			err = errhint.Errorf("list each file under the path that it has on the hosts", "%q is not an absolute path", name)
		}
		if err != nil {
			return fmt.Errorf("line %d: %w", index+1, err)
		}
	}
	return nil
}
