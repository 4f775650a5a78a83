// SPDX-License-Identifier: Apache-2.0

package load

import (
	"os"

	"funlab.casa/omen/internal/testutil/baotest"
)

// AsOperator calls run with BAO_ADDR, BAO_CACERT and BAO_TOKEN set for an administrator of node.
// The code behind the omen command reads these variables whenever it opens a connection.
func AsOperator(node *baotest.Node, caFile string, run func() error) error {
	admin, err := node.AdminClient()
	if err != nil {
		return err
	}
	variables := map[string]string{"BAO_ADDR": node.Address, "BAO_CACERT": caFile, "BAO_TOKEN": admin.Token()}
	defer func() {
		for name := range variables {
			_ = os.Unsetenv(name) // fails only for an invalid name
		}
	}()
	for name, value := range variables {
		if err := os.Setenv(name, value); err != nil {
			return err
		}
	}
	return run()
}
