// SPDX-License-Identifier: Apache-2.0

package config

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"funlab.casa/omen/internal/shared/program"
)

const secretTable = `
[[secret]]
name     = "restic"
owner    = "backup:"
key_mode = "640"
[secret.service]
unit     = "restic"
`

func TestSecretDefaults(t *testing.T) {
	head, _, _ := strings.Cut(baseConfig, "[[certificate]]")
	c, err := loadText(t, head+secretTable+"[[secret]]\nname = \"wifi\"\n[[secret]]\nname = \"k3s.token\"\nservice.reload = [\"/bin/true\"]\n")
	if err != nil {
		t.Fatal(err)
	}
	want := []Secret{
		{"restic", "backup", "0640", SecretService{Unit: "restic.service", Action: ActionRestart}},
		{"wifi", "", "0600", SecretService{Action: ActionNone}},
		{"k3s.token", "", "0600", SecretService{Action: ActionReload, Reload: []string{"/bin/true"}}},
	}
	if !reflect.DeepEqual(c.Secrets, want) || c.Secrets[0].Mode() != 0o640 || c.Secrets[1].Dir() != "/run/omen-agent/secrets/wifi" {
		t.Errorf("%+v", c.Secrets)
	}
}

// TestInvalidSecretIsRejected modifies or adds a table in each case, and checks the error and its
// line number.
func TestInvalidSecretIsRejected(t *testing.T) {
	const unit = `unit     = "restic"`
	var manySecrets strings.Builder
	for i := range program.MaxSecrets {
		fmt.Fprintf(&manySecrets, "\n[[secret]]\nname = \"s%d\"", i)
	}
	headerLine := strings.Count(baseConfig, "\n") + 2 // line number of the [[secret]] header
	for name, tc := range map[string]struct {
		old, new   string
		lineOffset int
		wantErr    string
	}{
		"no name":                        {`name     = "restic"`, "", 0, `name = ""`},
		"name is a path":                 {`"restic"`, `"../restic"`, 1, "name = "},
		"upper case":                     {`"restic"`, `"Restic"`, 1, "name = "},
		"owner":                          {`"backup:"`, `"a/b"`, 2, "owner = "},
		"world-readable mode":            {`"640"`, `"0644"`, 3, "key_mode = "},
		"a timer":                        {unit, `unit = "restic.timer"`, 5, "unit = "},
		"action":                         {unit, `action = "stop"`, 5, "action = "},
		"nothing to restart":             {unit, `action = "restart"`, 5, "requires unit"},
		"command and none":               {unit, "action = \"none\"\nreload = [\"/bin/true\"]", 5, "does not work with"},
		"relative command":               {unit, `reload = ["true"]`, 5, "reload = "},
		"key of a certificate's service": {unit, `probe = "a:1"`, 5, "unknown key"},
		"twice":                          {unit, "[[secret]]\nname = \"restic\"", 6, "duplicate name"},
		"too many":                       {unit, manySecrets.String(), 4 + 2*program.MaxSecrets, "too many secrets: 33"},
		"directory used by a certificate": {unit, "[[certificate]]\nname = \"secrets\"\nprofile = \"general\"\nusage = \"client\"\ncommon_name = \"a.test\"\nfiles.folder = \"/etc/a\"",
			0, "a certificate is named secrets"},
	} {
		_, err := loadText(t, baseConfig+strings.Replace(secretTable, tc.old, tc.new, 1))
		if e, ok := errors.AsType[*Error](err); !ok || !strings.Contains(e.Error(), tc.wantErr) || e.Hint == "" || e.Line != headerLine+tc.lineOffset {
			t.Errorf("%s: wanted line %d: %v", name, headerLine+tc.lineOffset, err)
		}
	}
}
