// SPDX-License-Identifier: Apache-2.0

// Package baoversion compares the versions that OpenBao servers report. Start reading at [IsOlder].
package baoversion

import (
	"fmt"
	"slices"
	"strings"
)

const (
	// Minimum is the first version that checks the IP addresses in a CSR against the PKI role.
	Minimum = "2.6.2"
	// MinimumWithPostgreSQL is the first version in which an external plugin can use transactions on
	// PostgreSQL storage.
	MinimumWithPostgreSQL = "2.7.2"
)

// IsOlder reports whether the first version is older than the second. It compares only the three
// numbers, because distributions append their own release, as in 2.7.2-1.el10_2.
func IsOlder(version, than string) (bool, error) {
	a, err := parse(version)
	if err != nil {
		return false, err
	}
	b, err := parse(than)
	if err != nil {
		return false, err
	}
	return slices.Compare(a, b) < 0, nil
}

// IsVault reports whether a version can only be HashiCorp Vault's. OpenBao's first release was 2.0.
func IsVault(version string) bool {
	numbers, err := parse(version)
	return err == nil && numbers[0] == 1
}

func parse(version string) ([]int, error) {
	var major, minor, patch int
	if _, err := fmt.Sscanf(strings.TrimPrefix(version, "v"), "%d.%d.%d", &major, &minor, &patch); err != nil {
		return nil, fmt.Errorf("cannot parse OpenBao's version (%q)", version)
	}
	return []int{major, minor, patch}, nil
}
