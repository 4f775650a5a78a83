// SPDX-License-Identifier: Apache-2.0

package openbao

import "slices"

// CannotUpdate reports whether the token is known to lack the update capability at a path. It
// returns false if OpenBao does not answer that question.
func (c *Client) CannotUpdate(path string) bool {
	try := c.Try()
	query := Write("sys/capabilities-self", Fields{"paths": []string{path}})
	has := decode[struct{ Capabilities []string }](try, query.Path, try.Make(query)).Capabilities
	return len(has) > 0 && !slices.Contains(has, "update") && !slices.Contains(has, "root")
}
