// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/testutil/must"
)

// Serve skips the existence check for challenge and login requests. That is correct only as long as
// these paths define no existence check.
func TestLoginPathsHaveNoExistenceCheck(t *testing.T) {
	f := newInmemLoginFixture(t)
	for _, path := range []string{challengePath, loginPath} {
		hasCheck, _, err := f.backend.HandleExistenceCheck(t.Context(), &logical.Request{Operation: logical.CreateOperation, Path: path, Storage: f.storage})
		must.OK(t, err)
		if hasCheck || !isLoginPath(path) {
			t.Errorf("%s: has an existence check: %t, is a login path: %t", path, hasCheck, isLoginPath(path))
		}
	}
	for _, path := range []string{"host/spire", "config"} {
		if isLoginPath(path) {
			t.Errorf("%s is served as a login path", path)
		}
	}
}
