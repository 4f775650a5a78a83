// SPDX-License-Identifier: Apache-2.0

package keylime_test

import (
	"context"
	"regexp"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// followHint runs the keylime_tenant command in the hint of "omen-agent verify". That hint appears
// when omen-agent refuses to reactivate a Keylime agent a second time.
func (env *testEnv) followHint(ctx context.Context, t *testing.T) {
	t.Helper()
	result := must.Get(env.Spire.Run(ctx, "omen-agent", "verify"))(t)
	command := regexp.MustCompile(`keylime_tenant -c .*`).FindString(result.Stdout + result.Stderr)
	if command == "" {
		t.Fatalf("verify suggests no command:\n%s%s", result.Stdout, result.Stderr)
	}
	must.Get(env.Spire.MustRun(ctx, "sh", "-c", command))(t)
}
