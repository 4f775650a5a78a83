// SPDX-License-Identifier: Apache-2.0

package config

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestAlarmAndQuarantine(t *testing.T) {
	open := filepath.Join(folder(t), "tell")
	write(t, open, "#!/bin/sh\n", 0o755)
	if err := os.Chmod(open, 0o757); err != nil {
		t.Fatal(err)
	}
	const quarantine = "\n[keylime]\nquarantine = true\n"
	for name, row := range map[string]struct{ text, fault string }{
		"a program":                     {spire + "[alarm]\ncommand = [\"/bin/true\", \"\"]\n", ""},
		"a missing one stops nothing":   {spire + "[alarm]\ncommand = [\"/usr/bin/nothing-here\"]\n", ""},
		"none":                          {spire + "[alarm]\ncommand = []\n", ""},
		"a name":                        {spire + "[alarm]\ncommand = [\"mail\"]\n", `command = ["mail"]`},
		"an empty name":                 {spire + "[alarm]\ncommand = [\"\"]\n", `command = [""]`},
		"a zero":                        {spire + "[alarm]\ncommand = [\"/bin/true\", \"\\u0000\"]\n", "command = "},
		"others can write it":           {spire + "[alarm]\ncommand = [\"" + open + "\"]\n", "command: " + open},
		"quarantine":                    {spire + quarantine, ""},
		"quarantine without the tenant": {strings.Replace(spire, "keylime-tenant", "keylime-verifier-client", 1) + quarantine, "without profile keylime-tenant"},
	} {
		_, err := load(t, row.text)
		if row.fault == "" && err == nil {
			continue
		}
		if e, is := errors.AsType[*Error](err); !is || row.fault == "" || !strings.Contains(e.Error(), row.fault) || e.Hint == "" || e.Line != strings.Count(row.text, "\n") {
			t.Errorf("%s: %v", name, err)
		}
	}
}
