// SPDX-License-Identifier: Apache-2.0

package config

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestValidateAlarmAndQuarantine(t *testing.T) {
	worldWritable := filepath.Join(newConfigDir(t), "tell")
	writeFile(t, worldWritable, "#!/bin/sh\n", 0o755)
	if err := os.Chmod(worldWritable, 0o757); err != nil {
		t.Fatal(err)
	}
	const quarantine = "\n[keylime]\nquarantine = true\n"
	for name, tc := range map[string]struct{ text, wantErr string }{
		"valid command":                  {baseConfig + "[alarm]\ncommand = [\"/bin/true\", \"\"]\n", ""},
		"missing executable is accepted": {baseConfig + "[alarm]\ncommand = [\"/usr/bin/nothing-here\"]\n", ""},
		"none":                           {baseConfig + "[alarm]\ncommand = []\n", ""},
		"relative command":               {baseConfig + "[alarm]\ncommand = [\"mail\"]\n", `command = ["mail"]`},
		"empty command":                  {baseConfig + "[alarm]\ncommand = [\"\"]\n", `command = [""]`},
		"NUL byte":                       {baseConfig + "[alarm]\ncommand = [\"/bin/true\", \"\\u0000\"]\n", "command = "},
		"writable by others":             {baseConfig + "[alarm]\ncommand = [\"" + worldWritable + "\"]\n", "command: " + worldWritable},
		"quarantine":                     {baseConfig + quarantine, ""},
		"quarantine without the tenant":  {strings.Replace(baseConfig, "keylime-tenant", "keylime-verifier-client", 1) + quarantine, "requires profile keylime-tenant"},
	} {
		_, err := loadText(t, tc.text)
		if tc.wantErr == "" && err == nil {
			continue
		}
		if e, ok := errors.AsType[*Error](err); !ok || tc.wantErr == "" || !strings.Contains(e.Error(), tc.wantErr) || e.Hint == "" || e.Line != strings.Count(tc.text, "\n") {
			t.Errorf("%s: %v", name, err)
		}
	}
}
