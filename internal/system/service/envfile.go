// SPDX-License-Identifier: Apache-2.0

package service

import (
	"errors"
	"path/filepath"
	"strings"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/lazyregexp"
	"funlab.casa/omen/internal/util/safefs"
)

// maxEnvFileSize is the maximum size of an environment file, in bytes.
const maxEnvFileSize = 1 << 20

var (
	// revealedVariablePattern matches the variables whose values omen-agent needs, and which hold no secret.
	revealedVariablePattern = lazyregexp.New(`^KEYLIME_([A-Z_]+_(IP|PORT)|AGENT_(CONFIG|TPM_[A-Z]+_ALG))$`)
	// plainValuePattern matches only values that have no escapes or continuation lines.
	plainValuePattern = lazyregexp.New(`^([\w./:\[\]-]+|"[\w./:\[\]-]+"|'[\w./:\[\]-]+')$`)
)

// envFileVariables returns the variables in the files of EnvironmentFile=. It skips missing files, which
// systemd reports itself. Every line with "=" that is not a comment counts, even inside a multi-line
// value, because an extra name is safer than a missed name. For the same reason, an oversized file is an error.
func envFileVariables(property any) (variables []string, err error) {
	for _, pattern := range propertyPaths(property) {
		paths, _ := filepath.Glob(pattern) //nolint:errcheck // an invalid pattern matches no files
		for _, path := range paths {
			text, err := safefs.ReadFile(path, maxEnvFileSize)
			if errors.Is(err, safefs.ErrTooLarge) {
				return nil, errhint.Errorf("omen-agent must read all of the service's variables, so the file must be shorter", "EnvironmentFile: %w", err)
			}
			if err != nil {
				continue
			}
			// systemd also ends a line at a carriage return.
			for line := range strings.Lines(strings.ReplaceAll(string(text), "\r", "\n")) {
				name, value, found := strings.Cut(strings.TrimSpace(line), "=")
				if found && !strings.HasPrefix(name, "#") && !strings.HasPrefix(name, ";") {
					variables = append(variables, withholdValue(strings.TrimSpace(name), strings.TrimSpace(value)))
				}
			}
		}
	}
	return variables, nil
}

// withholdValue returns "NAME=", because the value may be a secret. The exceptions are those of
// Keylime's settings that omen-agent must check.
//
// systemd keeps a trailing comment in the value, and Keylime does not start with such an address. The result
// keeps the comment's first character, so that the check of Keylime's settings reports the comment.
func withholdValue(name, value string) string {
	if !revealedVariablePattern.MatchString(name) {
		return name + "="
	}
	comment := ""
	if i := strings.IndexAny(value, "#;"); i >= 0 {
		comment = " " + value[i:i+1]
		value = strings.TrimSpace(value[:i])
	}
	if !plainValuePattern.MatchString(value) {
		return name + "=" + comment
	}
	return name + "=" + strings.Trim(value, `"'`) + comment
}
