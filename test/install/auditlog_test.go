// SPDX-License-Identifier: Apache-2.0

package install

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// auditLogScript sets a limit of 1 MB. The shell stands for OpenBao: it creates the next audit.log at a SIGHUP.
const auditLogScript = `mkdir bin log; PATH=$PWD/bin:$PATH; cd log
printf '#!/bin/sh\ncase $1 in is-active) test ! -e ../stopped ;; show) echo %s ;; esac\n' $$ >../bin/systemctl; chmod +x ../bin/systemctl
trap 'touch audit.log' HUP
export OMEN_AUDIT_LOG_MB=1
write() { kilobytes=$1; shift; for file; do head -c ${kilobytes}K /dev/urandom >$file; done; }
limit() { sh "$0" >/dev/null 2>&1; }
`

func TestAuditLogLimit(t *testing.T) {
	script := must.Get(filepath.Abs("../../dist/setup/limit-audit-log.sh"))(t)
	for _, tc := range []struct{ name, commands, want string }{
		{"a small log stays", "write 100 audit.log; limit", "audit.log"},
		{"a large log is rotated", "write 110 audit.log; limit", "audit-1.log audit.log"},
		{"a closed file is compressed", "write 110 audit.log; limit; limit", "audit-1.log.gz audit.log"},
		{"a starting OpenBao gets no signal", "touch ../stopped; write 110 audit.log; limit", "audit-1.log"},
		{"an open file is not compressed", "write 110 audit-1.log; limit", "audit-1.log audit.log"},
		{"the oldest files go", "write 400 audit-8.log.gz audit-9.log.gz audit-10.log.gz audit.log; limit", "audit-10.log.gz audit-11.log audit.log"},
		{"a file above the limit goes", "write 2000 audit.log; limit", "audit.log"},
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
