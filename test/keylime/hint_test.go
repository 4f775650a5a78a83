// SPDX-License-Identifier: Apache-2.0

package keylime_test

import (
	"context"
	"regexp"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// followHint types what verify says about an agent that it does not reactivate again.
func (l *lab) followHint(ctx context.Context, t *testing.T) {
	t.Helper()
	said := must.Get(l.Spire.Run(ctx, "omen-agent", "verify"))(t)
	command := regexp.MustCompile(`keylime_tenant -c .*`).FindString(said.Stdout + said.Stderr)
	if command == "" {
		t.Fatalf("verify names no command:\n%s%s", said.Stdout, said.Stderr)
	}
	must.Get(l.Spire.Must(ctx, "sh", "-c", command))(t)
}
