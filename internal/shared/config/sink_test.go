// SPDX-License-Identifier: Apache-2.0

package config

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const sinkTable = `
[[sink]]
role  = "bao-agent"
file  = "/run/omen-agent/bao-agent.token"
owner = "openbao:openbao"
`

func TestLoadAndCheckSink(t *testing.T) {
	c, err := loadText(t, baseConfig+sinkTable)
	if err != nil {
		t.Fatal(err)
	}
	if len(c.Sinks) != 1 || c.Sinks[0] != (Sink{"bao-agent", "/run/omen-agent/bao-agent.token", "openbao:openbao"}) {
		t.Errorf("%+v", c.Sinks)
	}
	if err := c.Sinks[0].Check(c); err != nil {
		t.Error(err)
	}
	bad := c.Sinks[0]
	bad.Role = "keylime"
	var e *Error
	if err := bad.Check(c); !errors.As(err, &e) || e.Hint == "" {
		t.Errorf("%v", err)
	}
}

// TestInvalidSinkIsRejected modifies or adds a table in each case, and checks the error and its
// line number.
func TestInvalidSinkIsRejected(t *testing.T) {
	worldWritable := filepath.Join(t.TempDir(), "open")
	if err := os.Mkdir(worldWritable, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(worldWritable, 0o777); err != nil {
		t.Fatal(err)
	}
	headerLine := strings.Count(baseConfig, "\n") + 2 // line number of the [[sink]] header
	for name, tc := range map[string]struct {
		old, new string
		wantLine int
		wantErr  string
	}{
		"role that signs":                     {`"bao-agent"`, `"keylime"`, headerLine + 1, "sign this host's certificates"},
		"no role":                             {`role  = "bao-agent"`, "", headerLine, `role = ""`},
		"role is a path":                      {`"bao-agent"`, `"../x"`, headerLine + 1, "role = "},
		"relative":                            {`"/run/omen-agent/bao-agent.token"`, `"token"`, headerLine + 2, "file = "},
		"path with dot-dot":                   {`/run/omen-agent/bao-agent.token`, `/run/omen-agent/../x`, headerLine + 2, "file = "},
		"name reserved for a certificate set": {`bao-agent.token`, `web`, headerLine + 2, "for certificates"},
		"inside a certificate set":            {`/run/omen-agent/`, `/run/omen-agent/web/`, headerLine + 2, "reserved for omen-agent"},
		"inside the state directory":          {`/run/omen-agent/`, `/var/lib/omen-agent/`, headerLine + 2, "reserved for omen-agent"},
		"world-writable directory":            {`/run/omen-agent`, worldWritable, headerLine + 2, "written by users other than root"},
		"owner":                               {`"openbao:openbao"`, `"a/b"`, headerLine + 3, "owner = "},
		"unknown key":                         {`owner =`, `mode =`, headerLine + 3, "unknown key"},
		"twice":                               {`"openbao:openbao"`, `"openbao"` + "\n[[sink]]\nrole = \"other\"\nfile = \"/run/omen-agent/bao-agent.token\"", headerLine + 6, "duplicate file"},
		"second is bad":                       {`"openbao:openbao"`, `"openbao"` + "\n[[sink]]\nrole = \"keylime\"\nfile = \"/run/x/y\"", headerLine + 5, "sign this host's"},
		"too many":                            {`owner =`, "owner = \"root\"\n" + strings.Repeat("[[sink]]\n", 8) + "owner =", headerLine + 11, "too many sinks"},
	} {
		t.Run(name, func(t *testing.T) {
			mutated := strings.Replace(sinkTable, tc.old, tc.new, 1)
			if mutated == sinkTable {
				t.Fatal("the replacement did not match")
			}
			_, err := loadText(t, baseConfig+mutated)
			var e *Error
			if !errors.As(err, &e) || !strings.Contains(e.Error(), tc.wantErr) || e.Hint == "" || e.Line != tc.wantLine {
				t.Errorf("wanted line %d: %v", tc.wantLine, err)
			}
		})
	}
}

const workloadTables = `
[[certificate]]
name        = "web"
profile     = "general"
usage       = "server"
common_name = "www.funlab.casa"
uri         = "spiffe://funlab.casa/web"
[certificate.files]
folder = "DIR/omen/web"
[workload_api]
certificate = "web"
users       = ["www-data", 998]
`

func TestWorkloadAPIDefaults(t *testing.T) {
	c, err := loadText(t, baseConfig+workloadTables)
	if err != nil {
		t.Fatal(err)
	}
	if w := c.WorkloadAPI; w.Socket != "/run/omen-agent/workload.sock" || !slices.Equal(w.Users, []User{"www-data", "998"}) || !w.Enabled() {
		t.Errorf("%+v", w)
	}
	if uid, ok := c.WorkloadAPI.Users[1].UID(); !ok || uid != 998 {
		t.Errorf("%d, %t", uid, ok)
	}
	if c, err = loadText(t, baseConfig); err != nil || c.WorkloadAPI.Enabled() || c.WorkloadAPI.Socket != "" {
		t.Errorf("on by default: %+v, %v", c, err)
	}
}

func TestInvalidWorkloadAPIIsRejected(t *testing.T) {
	for name, tc := range map[string]struct{ old, new, wantErr string }{
		"no users":            {`["www-data", 998]`, `[]`, "users is missing"},
		"maximum UID":         {`998`, `4294967295`, "invalid users entry "},
		"negative UID":        {`998`, `-1`, "invalid users entry "},
		"not a name":          {`"www-data"`, `"a/b"`, "invalid users entry "},
		"not a user":          {`998`, `true`, "names or numbers"},
		"no certificate":      {`certificate = "web"`, ``, "there is no certificate with this name"},
		"unknown certificate": {`certificate = "web"`, `certificate = "wiki"`, "there is no certificate with this name"},
		"Keylime certificate": {`certificate = "web"`, `certificate = "verifier"`, "only for Keylime"},
		"without uri":         {`uri         = "spiffe://funlab.casa/web"`, ``, "no uri"},
		"in the TPM":          {`usage       =`, "loads_tss2 = true\nkey = \"tpm\"\nusage =", "cannot be served"},
		"possibly in the TPM": {`usage       =`, "loads_tss2 = true\nkey = \"auto\"\nusage =", "cannot be served"},
		"long socket":         {`users `, `socket = "/run/omen-agent/` + strings.Repeat("x", 90) + ".sock\"\nusers ", "socket = "},
		"relative socket":     {`users `, "socket = \"workload.sock\"\nusers ", "socket = "},
		"file of a sink":      {`users `, "socket = \"/run/omen-agent/t.x\"\nusers = [1]\n[[sink]]\nrole = \"r\"\nfile = \"/run/omen-agent/t.x\"\nowner = \"x\"\n#", "file of a sink"},
	} {
		t.Run(name, func(t *testing.T) {
			mutated := strings.Replace(workloadTables, tc.old, tc.new, 1)
			if mutated == workloadTables {
				t.Fatal("the replacement did not match")
			}
			_, err := loadText(t, baseConfig+mutated)
			var e *Error
			if !errors.As(err, &e) || !strings.Contains(e.Error(), tc.wantErr) || e.Hint == "" || e.Line == 0 {
				t.Errorf("%v", err)
			}
		})
	}
}
