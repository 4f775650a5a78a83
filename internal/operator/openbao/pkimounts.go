// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"slices"
	"strings"

	"funlab.casa/omen/internal/util/errhint"
)

// CheckPKI returns an error if a PKI mount of the fleet is not among the mounts that [Open] has
// found. OpenBao omits mounts that the token cannot access, so their roles and certificates would
// appear not to exist. If there is no join document, or the token may not read it, CheckPKI
// requires at least one PKI mount. It never stops the client.
func (c *Client) CheckPKI() error {
	const hint = "restore the mount, or log in with a token that may read its roles and certificates"
	child := c.Child()
	f := child.Fleet()
	if err := child.Err(); err != nil && !IsDenied(err) {
		return err
	}
	if f.Digest == "" && len(c.PKIMounts) == 0 {
		return errhint.Errorf(hint, "OpenBao has no PKI mount that this token may use")
	}
	missing := slices.DeleteFunc(f.Mounts(), func(mount string) bool { return mount == "" || slices.Contains(c.PKIMounts, mount) })
	if len(missing) > 0 {
		return errhint.Errorf(hint, "the fleet's PKI mount %s is not mounted, or this token may not use it", strings.Join(missing, " and "))
	}
	return nil
}
