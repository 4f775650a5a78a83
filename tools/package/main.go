// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"

	"funlab.casa/omen/tools/output"
)

func main() { output.Main("package", buildPackagesMain) }

func buildPackagesMain(ctx context.Context, o output.Options) error {
	return builder{Options: o}.buildAll(ctx)
}
