// SPDX-License-Identifier: Apache-2.0

package openbao

import "slices"

// CannotUpdate reports whether the token is known to lack the update capability on a path. It
// returns false if the request to sys/capabilities-self fails.
func (c *Client) CannotUpdate(path string) bool {
	child := c.Child()
	query := Write("sys/capabilities-self", Fields{"paths": []string{path}})
	capabilities := decode[struct{ Capabilities []string }](child, query.Path, child.Apply(query)).Capabilities
	return len(capabilities) > 0 && !slices.Contains(capabilities, "update") && !slices.Contains(capabilities, "root")
}
