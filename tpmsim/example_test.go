// SPDX-License-Identifier: Apache-2.0

package tpmsim_test

import (
	"crypto/sha256"
	"fmt"
	"os"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/tpmsim"
)

// This example manufactures a TPM, extends a PCR and reboots. In a test, [tpmsim.Start] replaces
// all of the setup and cleanup.
func Example() {
	dir, err := os.MkdirTemp("", "example")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(dir)

	ca, err := tpmsim.NewCA(dir)
	if err != nil {
		panic(err)
	}
	state, err := ca.Manufacture("example")
	if err != nil {
		panic(err)
	}
	sim, err := state.Start(tpmsim.Options{})
	if err != nil {
		panic(err)
	}
	defer sim.Stop()

	printPCR := func(label string) {
		value, err := sim.PCR(7, tpm2.TPMAlgSHA256)
		if err != nil {
			panic(err)
		}
		fmt.Printf("%s: %x...\n", label, value[:4])
	}

	digest := sha256.Sum256([]byte("an event"))
	if err := sim.Extend(7, tpm2.TPMAlgSHA256, digest[:]); err != nil {
		panic(err)
	}
	printPCR("after extend")

	if err := sim.Reboot(); err != nil {
		panic(err)
	}
	printPCR("after reboot")

	// Output:
	// after extend: 1a404345...
	// after reboot: 00000000...
}
