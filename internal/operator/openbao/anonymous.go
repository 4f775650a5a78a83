// SPDX-License-Identifier: Apache-2.0

package openbao

import "context"

// ConnectAnonymously is like [Connect], but uses no token. It works while OpenBao is sealed, when
// logging in is impossible.
func ConnectAnonymously(ctx context.Context) *Client {
	c := (&Client{commandCtx: ctx}).WithContext(ctx)
	c.Fail(c.configure("", ""))
	if c.Err() == nil {
		c.api.ClearToken()
	}
	return c
}
