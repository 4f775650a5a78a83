// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"fmt"
	"strconv"
	"strings"

	"funlab.casa/omen/internal/util/termsafe"
)

// NextMountName suggests a path for the issuing mount that replaces mount. The sequence is
// pki_omen_int, pki_omen2_int, pki_omen3_int and so on.
func NextMountName(mount string) string {
	suffix, found := strings.CutPrefix(mount, "pki_omen")
	if !found {
		return "pki_omen_int"
	}
	number, err := strconv.Atoi(strings.TrimSuffix(suffix, "_int"))
	if err != nil {
		number = 1
	}
	return fmt.Sprintf("pki_omen%d_int", number+1)
}

// NewCACommand returns the command that moves a fleet to a new CA for the given domains.
func NewCACommand(authPath, mount string, domains []string) string {
	command := []string{"omen", "init", "--pki", mount}
	if authPath != DefaultAuthPath {
		command = append(command, "--auth-path", authPath)
	}
	for _, domain := range domains {
		command = append(command, "--domain", domain)
	}
	return termsafe.Command(command...)
}
