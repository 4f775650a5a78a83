// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"strings"
	"testing"
	"testing/synctest"

	"funlab.casa/omen/internal/system/service"
)

// During a manual renewal, the operator must be able to see which service the command is waiting
// for.
func TestSlowServiceIsLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var output bytes.Buffer
		inv := (&cli{LogLevel: "info", LogFormat: "text"}).newInvocation(t.Context(), "renew", &output, &output)
		blockUntilDone := func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
		if err := service.Await(inv.ctx, service.Untouched{What: "db.service"}, blockUntilDone); err == nil {
			t.Error("Await succeeded, want a timeout")
		}
		if strings.Count(output.String(), "service=db.service") != 1 {
			t.Errorf("log: %q", output.String())
		}
	})
}
