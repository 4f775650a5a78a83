// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"context"
)

const opReadPackageList = "read a host's list of packages"

// ReadPackageList returns the text of a host's package list, or "" if OpenBao has none. It uses only the
// session's node.
func (c *Client) ReadPackageList(ctx context.Context, s *Session, host string) (string, error) {
	status, err := c.readPackages(ctx, opReadPackageList, s, host, AnswerAndList)
	if err != nil {
		return "", err
	}
	return status.List, nil
}
