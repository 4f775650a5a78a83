// SPDX-License-Identifier: Apache-2.0

package openbao

import "context"

// ConnectAnonymously is [Connect] without a token. Nobody can log in while OpenBao is sealed.
func ConnectAnonymously(ctx context.Context) *Client {
	c := (&Client{command: ctx}).With(ctx)
	if c.Fail(c.open("", "")); c.Err() == nil {
		c.api.ClearToken()
	}
	return c
}
