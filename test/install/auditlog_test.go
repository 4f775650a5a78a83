// SPDX-License-Identifier: Apache-2.0

package install

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// auditLogScript sets a limit of 1 MB. Package auditlog tests how OpenBao opens the next audit.log.
const auditLogScript = `mkdir log; cd log
export OMEN_AUDIT_LOG_MB=1
write() { kilobytes=$1; shift; for file; do head -c ${kilobytes}K /dev/urandom >$file; done; }
limit() { sh "$0" "$PWD" >/dev/null 2>&1; }
`

func TestAuditLogLimit(t *testing.T) {
	script := must.Get(filepath.Abs("../../dist/setup/limit-audit-log.sh"))(t)
	for _, tc := range []struct{ name, commands, want string }{
		{"a small log stays", "write 100 audit.log; limit", "audit.log"},
		{"a large log is rotated", "write 110 audit.log; limit", "audit-1.log"},
		{"a closed file is compressed", "write 110 audit.log; limit; touch audit.log; limit", "audit-1.log.gz audit.log"},
		{"an open file is not compressed", "write 110 audit-1.log; limit", "audit-1.log"},
		{"the oldest files go", "write 400 audit-8.log.gz audit-9.log.gz audit-10.log.gz audit.log; limit", "audit-10.log.gz audit-11.log"},
		{"a file above the limit goes", "write 2000 audit.log; touch other; limit", "other"},
		{"a missing directory stands for no other", `write 2000 audit.log; sh "$0" "$PWD/missing"`, "audit.log"},
		{"the site's files stay", "write 2000 audit.log.1 audit-old.log earlier-audit.log; touch audit.log; limit", "audit-old.log audit.log audit.log.1 earlier-audit.log"},
		{"a bad limit deletes nothing", "write 2000 audit-1.log.gz; for OMEN_AUDIT_LOG_MB in 0 1G -1 99999999999999; do ! limit; done", "audit-1.log.gz"},
	} {
		shell := exec.CommandContext(t.Context(), "sh", "-ec", auditLogScript+tc.commands+"; LC_ALL=C ls | xargs", script)
		shell.Dir = t.TempDir()
		output, err := shell.CombinedOutput()
		if got := strings.TrimSpace(string(output)); err != nil || got != tc.want {
			t.Errorf("%s: got %q, %v, want %q", tc.name, got, err, tc.want)
		}
	}
}
