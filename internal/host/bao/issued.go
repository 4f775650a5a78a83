// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"context"
	"errors"
	"net/http"
)

// LacksCertificate reports whether a PKI mount is known to have no record of a certificate. It
// needs no token. It returns false if OpenBao cannot be asked.
func (c *Client) LacksCertificate(ctx context.Context, mount, serial string) bool {
	_, err := c.published(ctx, mount, "cert/"+serial)
	failure, ok := errors.AsType[*Error](err)
	return ok && failure.Status == http.StatusNotFound
}
