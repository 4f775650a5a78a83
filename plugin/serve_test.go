// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/testutil/must"
)

// Serve skips the existence check on these paths, which is correct only while they have none.
func TestLoginPathsHaveNoExistenceCheck(t *testing.T) {
	w := newPlainWorld(t)
	for _, path := range []string{challengePath, loginPath} {
		hasCheck, _, err := w.b.HandleExistenceCheck(t.Context(), &logical.Request{Operation: logical.CreateOperation, Path: path, Storage: w.s})
		must.OK(t, err)
		if hasCheck || !byHost(path) {
			t.Errorf("%s: has an existence check: %t, is a login path: %t", path, hasCheck, byHost(path))
		}
	}
	for _, path := range []string{"host/spire", "config"} {
		if byHost(path) {
			t.Errorf("%s is served as a login path", path)
		}
	}
}
