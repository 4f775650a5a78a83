// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"context"
	"errors"
	"net/http"
)

// HasCertificate reports whether a PKI mount has stored the certificate with the given serial
// number. It needs no token.
func (c *Client) HasCertificate(ctx context.Context, mount, serial string) (bool, error) {
	_, err := c.readPublic(ctx, mount, "cert/"+serial)
	if failure, ok := errors.AsType[*Error](err); ok && failure.Status == http.StatusNotFound {
		return false, nil
	}
	return err == nil, err
}
