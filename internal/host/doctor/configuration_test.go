// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/testutil/must"
)

var configurationCheckTests = map[string]func(*testing.T){
	"root": func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.install("tenant")
		h.wantOK("root")
		d := h.newDoctor()
		must.OK(t, syscall.Seteuid(4711))
		results, err := d.Examine(t.Context())
		restoreErr := syscall.Seteuid(0)
		must.OK(t, err, restoreErr)
		if results[0].Status != Problem || results[0].Message != "running as user 4711, but many checks need root" {
			t.Errorf("%+v", results[0])
		}
		// A file that the unprivileged user cannot read must not be reported as a problem with the
		// host.
		for _, r := range results[1:] {
			missing := r.Check == "tpm-device" || r.Check == "openbao-reachable"
			if r.Status == Problem && !missing || strings.Contains(r.Message, "no certificate of this set is installed") {
				t.Errorf("%+v", r)
			}
		}
	},
	"configuration": func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.wantOK("configuration")
		h.openbao["skip_verify"] = "true"
		h.wantResult("configuration", Problem, "skip_verify")
		delete(h.openbao, "skip_verify")
		path := h.writeConfig()
		must.OK(t, os.Chmod(path, 0o666))
		results, err := Doctor{ConfigPath: path, Only: []string{"configuration"}}.Examine(t.Context())
		must.OK(t, err)
		if results[0].Status != Problem {
			t.Errorf("others may write it: %+v", results)
		}
	},
	"configuration-files": func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.wantOK("configuration-files")
		record := filepath.Join(filepath.Dir(h.writeConfig()), joindoc.DirName, config.AppliedName)
		must.OK(t, os.MkdirAll(filepath.Dir(record), 0o755))
		must.OK(t, os.WriteFile(record, []byte("{"), 0o600))
		h.wantResult("configuration-files", Problem, "JSON")
		must.OK(t, os.Remove(record))
		h.writeFile("ca.pem", "no CA", 0o644)
		h.openbao["ca_file"] = quoted(h.path("ca.pem"))
		h.wantResult("configuration-files", Problem, "contains no certificate")
		h.wantOK("configuration")
	},
}
