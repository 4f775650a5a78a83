// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"testing"

	"funlab.casa/omen/install"
)

func TestPrintUninstallResult(t *testing.T) {
	for summary, want := range map[string]string{
		"nothing":                   "Removed Omen's certificates; there were no earlier ones to restore.\n",
		"/etc/ca/omen.crt: removed": "/etc/ca/omen.crt: removed\n",
		"/etc/web: folder, /etc/mail: nothing": "/etc/web: Removed Omen's certificates, and restored any files that they had replaced.\n" +
			"/etc/mail: Removed Omen's certificates; there were no earlier ones to restore.\n",
	} {
		var out strings.Builder
		printUninstallResult(&out, &install.Uninstalled{Folder: summary})
		if out.String() != want {
			t.Errorf("%q, want %q", out.String(), want)
		}
	}
}
