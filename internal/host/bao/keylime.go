// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"context"
	"encoding/json"
	"fmt"
	"net/url"

	"funlab.casa/omen/internal/shared/keylimestate"
)

const (
	opReadKeylime   = "read Keylime records"
	opReportKeylime = "report on Keylime"
)

// ReadKeylime reads what OpenBao stores about the attestation of hosts. It tries only the node of the login.
func (c *Client) ReadKeylime(ctx context.Context, s *Session) (*keylimestate.Fleet, error) {
	return keylimestate.ReadFleet(func(after string) (*keylimestate.Fleet, error) {
		ctx, cancel := context.WithTimeout(ctx, c.timing.attempt)
		defer cancel()
		call := c.call(opReadKeylime, s.Node)
		secret, err := call.query(ctx, keylimestate.Path(c.authPath), url.Values{"after": {after}}, s.Token)
		page := new(keylimestate.Fleet)
		if failure := call.finish(ctx, secret, err, into(page)); failure != nil {
			return nil, s.explain(failure)
		}
		return page, nil
	})
}

// ReportKeylime stores the results of a poll of Keylime. It tries only the node of the login.
func (c *Client) ReportKeylime(ctx context.Context, s *Session, r *keylimestate.Report) (keylimestate.Receipt, error) {
	var receipt keylimestate.Receipt
	body, err := json.Marshal(r)
	if err != nil {
		return receipt, fmt.Errorf("encode the report on Keylime: %w", err)
	}
	if failure := c.call(opReportKeylime, s.Node).once(ctx, keylimestate.Path(c.authPath), body, s.Token, into(&receipt)); failure != nil {
		return receipt, s.explain(failure)
	}
	return receipt, nil
}
