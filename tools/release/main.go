// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"

	"funlab.casa/omen/tools/output"
)

func main() { output.Main("release", buildRelease) }

func buildRelease(ctx context.Context, o output.Options) error { return release{o}.buildAll(ctx) }
