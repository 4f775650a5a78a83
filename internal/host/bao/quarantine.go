// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"context"
	"encoding/json"
	"fmt"

	"funlab.casa/omen/internal/shared/quarantine"
)

const opQuarantine = "quarantine"

// Quarantine requests that OpenBao quarantine another host. It sends a single request to the
// session's node.
func (c *Client) Quarantine(ctx context.Context, s *Session, r quarantine.Request) (quarantine.Response, error) {
	var response quarantine.Response
	body, err := json.Marshal(r)
	if err != nil {
		return response, fmt.Errorf("encode quarantine request: %w", err)
	}
	if failure := c.newCall(opQuarantine, s.Node).writeWithoutFailover(ctx, quarantine.Path(c.authPath), body, s.Token, decodeInto(&response)); failure != nil {
		return quarantine.Response{}, s.markIfExpired(failure)
	}
	return response, nil
}
