// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"bytes"
	"path/filepath"

	"funlab.casa/omen/internal/util/safefs"
)

// tenantScript is where a site has its copy of the script that runs the tenant in a container.
const tenantScript = "/usr/local/bin/keylime_tenant"

// TenantRunsInContainer reports whether keylime_tenant is a copy of one of Omen's scripts, which run it as root.
func TenantRunsInContainer(root string) bool {
	script, err := safefs.ReadFile(filepath.Join(root, tenantScript), maxConfigSize)
	return err == nil && bytes.Contains(script, []byte(`--entrypoint "${0##*/}"`))
}
