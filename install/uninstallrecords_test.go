// SPDX-License-Identifier: Apache-2.0

package install

import (
	"os"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestUninstallRemovesRecordsOfReloadsAndRestarts(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.webItem()))
	for _, name := range []string{reloadFailureFile, verifierRestartFile} {
		h.write(webStoreDir+"/"+name, `{"version": 1}`, 0o600)
	}
	h.mustUninstall(h.webItem())
	if _, err := os.Lstat(h.path(webStoreDir)); !os.IsNotExist(err) {
		t.Errorf("the store remains: %v", err)
	}
}
