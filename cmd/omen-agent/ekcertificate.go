// SPDX-License-Identifier: Apache-2.0

package main

import (
	"encoding/base64"
	"fmt"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/config"
)

type setEKCommand struct {
	Certificate string `arg:"" help:"The DER certificate in base64, or none."`
}

// Run sets ek_certificate in agent.toml.
func (c *setEKCommand) Run(inv *invocation) error {
	if c.Certificate == config.NoEKCertificate {
		return inv.newJoin().SetEKCertificate(inv.ctx, nil)
	}
	der, err := base64.StdEncoding.DecodeString(c.Certificate)
	if err != nil || len(der) == 0 || len(der) > attest.MaxCertificate {
		return usageError(fmt.Errorf("the certificate must be 1 to %d bytes in base64", attest.MaxCertificate))
	}
	return inv.newJoin().SetEKCertificate(inv.ctx, der)
}
