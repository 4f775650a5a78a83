// SPDX-License-Identifier: Apache-2.0

package attacker_test

import (
	"context"
	"fmt"
	"log"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/attacker"
)

// This example runs one attack against an in-process server. To test a real server, use
// attacker.HTTP. The attack reports a failure here, because the server rejects the request with the
// wrong rule.
func Example() {
	vendor, err := attacker.NewVendor(attacker.P256)
	if err != nil {
		log.Fatal(err)
	}
	server := func(context.Context, string, []byte) (*attacker.Response, error) {
		return &attacker.Response{Status: 403, Errors: []string{attest.RefusalPrefix + "role"}}, nil
	}
	setting := attacker.Setting{
		Server: attacker.Handler(server), Role: "keylime", Audience: "https://bao.example:8200||auth/tpm",
		Vendor: vendor, EK: attacker.P256,
		Enrol: func(context.Context, *attacker.TPM) error { return nil }, // a real test would create the host record here
	}
	scenario, err := setting.Open(context.Background())
	if err != nil {
		log.Fatal(err)
	}
	for _, attack := range attacker.Attacks() {
		if attack.Name == "ak-shape/unrestricted" {
			fmt.Println(attack.Run(context.Background(), scenario))
		}
	}
	// Output: want rule ak-shape: HTTP 403 ["omen: refused: role"]
}
