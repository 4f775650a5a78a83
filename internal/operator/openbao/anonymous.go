// SPDX-License-Identifier: Apache-2.0

package openbao

import "context"

// ConnectAnonymously is [Connect] without a token. Nobody can log in while OpenBao is sealed.
func ConnectAnonymously(ctx context.Context) *Client {
	c := (&Client{commandCtx: ctx}).With(ctx)
	if c.Fail(c.configure("", "")); c.Err() == nil {
		c.api.ClearToken()
	}
	return c
}
