// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"slices"

	"funlab.casa/omen/internal/operator/openbao"
)

// visibleMounts reads the secrets engines on which the token has any permission.
func visibleMounts(bao *openbao.Client) openbao.Mounts {
	return openbao.Get[struct{ Secret openbao.Mounts }](bao, "sys/internal/ui/mounts").Secret
}

// isOmenMount reports whether the description of the mount at path shows that omen created it.
func isOmenMount(mounts openbao.Mounts, path string) bool {
	return slices.Contains([]string{rootMountDescription, SignerMountDescription, clientsMountDescription}, mounts[path+"/"].Description)
}

// isForeignMount reports whether a mount exists at path that omen did not create.
func isForeignMount(mounts openbao.Mounts, path string) bool {
	_, exists := mounts[path+"/"]
	return exists && !isOmenMount(mounts, path)
}

// unusedMountName returns a value for --pki that creates a new root and a new intermediate CA, as an
// alternative to the mount at path.
func unusedMountName(mounts openbao.Mounts, path string) string {
	for {
		path = openbao.NextMountName(path)
		_, hasSigner := mounts[path+"/"]
		_, hasRoot := mounts[RootMountOf(path)+"/"]
		if !hasSigner && !hasRoot {
			return path
		}
	}
}
