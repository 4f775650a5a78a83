// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"encoding/json"
	"encoding/pem"
	"errors"
	"strings"
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

// Input without a certificate is rejected with a specific error, whether or not the built-in roots
// are enabled. PEM files saved on Windows are accepted.
func TestPEMBundleFormats(t *testing.T) {
	vendor, err := attacker.NewVendor(attacker.P256)
	must.OK(t, err)
	validPEM := vendor.PEM()
	der, err := json.Marshal(string(vendor.Certificate.Raw)) // the bao CLI sends file contents as a JSON string
	must.OK(t, err)
	var sentDER string
	must.OK(t, json.Unmarshal(der, &sentDER))
	for _, field := range []string{"hardware_roots", "firmware_roots", "virtual_roots", "ek_intermediates"} {
		for name, tc := range map[string]struct{ text, wantErr string }{
			"PEM":                {validPEM, ""},
			"without a line end": {strings.TrimSpace(validPEM), ""},
			"Windows":            {"\ufeff" + strings.ReplaceAll(validPEM, "\n", "\r\n"), ""},
			"UTF-16":             {asUTF16File(t, validPEM, false), ""},
			"nothing":            {"", ""},
			"DER":                {sentDER, "DER"},
			"a file's name":      {"/etc/vendor-roots.pem", "no certificate"},
			"bare base64":        {strings.Join(strings.Split(validPEM, "\n")[1:5], "\n"), "no certificate"},
			"a key":              {string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: []byte{1}})), "not a certificate"},
			"cut":                {validPEM + validPEM[:len(validPEM)/2], "not PEM"},
		} {
			f := newTxFleetFixture(t)
			// Enable the built-in roots for only one of the fields, because parsing them is slow.
			f.write("config", map[string]any{"builtin_roots": field == "hardware_roots"})
			before := f.snapshot()
			if tc.wantErr == "" {
				f.write("config", map[string]any{field: tc.text})
				if got := f.read("config")[field].(string); strings.TrimSpace(strings.ReplaceAll(got, "\r", "")) != strings.TrimSpace(validPEM) && name != "nothing" {
					t.Errorf("%s: %s is %q", field, name, got)
				}
				continue
			}
			if msg := f.wantUserError(logical.UpdateOperation, "config", map[string]any{field: tc.text}); !strings.Contains(msg, tc.wantErr) || !strings.Contains(msg, field) {
				t.Errorf("%s: %s: got error %q", field, name, msg)
			}
			f.wantStorageUnchanged(before)
		}
	}
}

// Many vendors' PEM files lack a final newline, and operators concatenate them with cat. The plugin
// inserts the newline before storing the bundle, so that every version can read it.
func TestConcatenatedPEMFilesAreNormalized(t *testing.T) {
	vendor, err := attacker.NewVendor(attacker.P256)
	must.OK(t, err)
	good := vendor.PEM()
	f := newTxFleetFixture(t)
	for name, next := range map[string]string{"a certificate": good, "words": "a vendor's CA\n" + good} {
		f.write("config", map[string]any{"ek_intermediates": strings.TrimSpace(good) + next})
		if got := f.read("config")["ek_intermediates"]; got != good+next {
			t.Errorf("followed by %s: %q", name, got)
		}
	}
}

func TestOversizedRecordErrorNamesLimit(t *testing.T) {
	s := &failingCommitStorage{TransactionalStorage: testStorages(t)["transactional"].(logical.TransactionalStorage)}
	f := newFleetFixture(t, s)
	s.commitErr = errors.New("1 error occurred:\n\t* put failed due to value being too large; got 48 bytes, max 1048576 bytes\n\n")
	for path, data := range map[string]map[string]any{"config": {"pending_limit": 7}, "baseline/fleet": {"components": ""}} {
		if msg := f.wantUserError(logical.UpdateOperation, path, data); !strings.Contains(msg, "max_entry_size") {
			t.Errorf("%s: got error %q", path, msg)
		}
	}
}
