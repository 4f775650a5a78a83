// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"flag"

	"funlab.casa/omen/tools/output"
)

func main() {
	var o options
	output.Main("package", o.make, o.declare)
}

// options are those beside the order.
type options struct{ key, passphrase string }

func (o *options) declare(flags *flag.FlagSet) {
	flags.StringVar(&o.key, "key", "", "file with the OpenPGP key that signs the packages")
	flags.StringVar(&o.passphrase, "passphrase-file", "", "file with the passphrase of that key")
}

func (o *options) make(ctx context.Context, order output.Order) error {
	sign, err := newSigner(o.key, o.passphrase)
	if err != nil {
		return err
	}
	return batch{Order: order, sign: sign}.make(ctx)
}
