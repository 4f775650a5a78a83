// SPDX-License-Identifier: Apache-2.0

package install

import (
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
)

// protectedHostScript answers omen-setup's questions about a running OpenBao from files. TestProtectKeepsWhatSiteHas in
// test/quickstart uses the real programs.
const protectedHostScript = `
rm -rf /etc/omen; mkdir -p /etc/omen /etc/omen-programs; cp -r "$dist/backup" /usr/share/omen/
mount -t tmpfs tmpfs /var/log
echo '{}' >audit; echo '"node_id"' >peers; echo '[]' >policies; : >lookup
stub systemctl 'case "$*" in *EnvironmentFiles*) cat units ;; *User*) echo root ;; is-enabled*) cat enabled 2>/dev/null ;; *) echo "$*" >>calls ;; esac'
printf 'EnvironmentFiles=/etc/omen/%s.env (ignore_errors=no)\n' status backup >units
stub systemd-run 'test ! -e alert-fails'
stub omen true
stub bao 'echo "$*" >>calls; case "$*" in
status) echo "\"storage_type\": \"raft\"" ;; "read sys/audit") cat audit ;; *list-peers) cat peers ;; "policy list") cat policies ;;
"audit list"*) echo "\"omen/\"" ;; "token create"*) echo new ;; *lookup*) cat lookup >&2; test ! -s lookup ;; esac'
install /bin/true /etc/omen-programs/alert
protect() { omen-setup protect "$@" 2>&1 | grep error: || true; }
devices() { grep -c ^audit /etc/openbao/openbao.hcl || true; }
`

func TestProtectKeepsOrRefuses(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	dist := must.Get(filepath.Abs("../../dist"))(t)
	nstest.Mount(t, "tmpfs", "/run", "tmpfs", 0, "")
	const withToken, withAlert = "echo old >/etc/omen/status.token; ", "protect --alert /etc/omen-programs/alert"
	for _, tc := range []struct{ name, script, want string }{
		{"one audit device", "protect; protect; devices", "1"},
		{"a cluster gets no device", `echo '"node_id"' >>peers; protect; devices`, "0"},
		{"the site's device gets no limit", `echo '"type"' >audit; protect; devices; grep -c audit-log calls || true`, "0\n0"},
		{"an earlier log is set aside", "install -D /bin/true /var/log/openbao/audit.log; protect; ls /var/log/openbao", "earlier-audit.log"},
		{"a valid token stays", withToken + "protect; cat /etc/omen/status.token", "old"},
		{"a rejected token is replaced", withToken + "echo bad token >lookup; protect; cat /etc/omen/status.token; stat -c %a /etc/omen/status.token", "new\n600"},
		{"an unchecked token stays", withToken + "echo timeout >lookup; protect | grep -c 'cannot check'; cat /etc/omen/status.token", "1\nold"},
		{"policies stay", `echo '["bao-admin", "omen-status", "omen-backup"]' >policies; protect; grep -c 'policy write' calls || true`, "0"},
		{"a masked timer stays off", "echo masked >enabled; protect; grep -c ^enable calls || true", "0"},
		{"other settings stay", `printf 'A=1\nOMEN_ALERT=old\nB=2' >/etc/omen/status.env; ` + withAlert + "; xargs </etc/omen/status.env", "A=1 B=2 OMEN_ALERT=/etc/omen-programs/alert"},
		{"a failing program is not saved", "touch alert-fails; " + withAlert + " | grep -c 'has failed'; grep -l ALERT /etc/omen/* || true", "1"},
		{"another user's program", "chown nobody /etc/omen-programs/alert; " + withAlert + " | grep -o 'another user.*'", "another user can change /etc/omen-programs/alert"},
		{"a writable directory", "chmod o+w /etc/omen-programs; " + withAlert + " | grep -o 'another user.*'", "another user can change /etc/omen-programs"},
		{"a program with arguments", "protect --alert 'mail root' | grep -c 'only letters'", "1"},
		{"a unit without the settings", ": >units; " + withAlert + " | grep -c 'your own unit'; devices", "1\n0"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			run := enterAgentImageHost(t)
			output, ok := run("dist=" + dist + "\n" + setupHostScript + protectedHostScript + tc.script)
			if !ok || strings.TrimSpace(output) != tc.want {
				t.Errorf("got:\n%s\nwant:\n%s", output, tc.want)
			}
		})
	}
}
