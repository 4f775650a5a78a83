// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
)

// A CertificateRecord holds the status of a serial number in a PKI mount.
type CertificateRecord struct{ Stored, Revoked bool }

// LookUpCertificate reads the record of a certificate. It needs no token.
func (c *Client) LookUpCertificate(ctx context.Context, mount, serial string) (CertificateRecord, error) {
	body, err := c.readPublic(ctx, mount, "cert/"+serial)
	if failure, ok := errors.AsType[*Error](err); ok && failure.isNotFound() {
		return CertificateRecord{}, nil
	}
	if err != nil {
		return CertificateRecord{}, err
	}
	var response struct {
		Data struct {
			RevocationTime int64 `json:"revocation_time"`
		}
	}
	if err := json.Unmarshal(body, &response); err != nil {
		return CertificateRecord{}, fmt.Errorf("decode the record of a certificate: %w", err)
	}
	return CertificateRecord{Stored: true, Revoked: response.Data.RevocationTime > 0}, nil
}
