// SPDX-License-Identifier: Apache-2.0

package setup

import "testing"

func TestInitRepairsPluginWithoutCatalogEntry(t *testing.T) {
	initCases{
		"no entry": {func(f *initFixture) {
			unloadPlugin(f)
			f.entry.Name = ""
		}, reloads, "tpm-trial"},
	}.run(t)
}
