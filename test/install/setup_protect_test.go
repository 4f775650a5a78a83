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
mount -t tmpfs tmpfs /var/log; mount -t tmpfs tmpfs /var/tmp
echo '{}' >audit; echo '"node_id"' >peers; echo '[]' >policies; : >lookup
stub systemctl 'case "$*" in *EnvironmentFiles*) cat units ;; *User*) echo root ;; *ExecMainStatus*) cat omen-status.service ;; *ActiveState*) ;;
is-enabled*--quiet*timer) grep -q "^enable .* $3" calls ;; is-enabled*) cat enabled 2>/dev/null ;; start*) echo "$*" >>calls; . ./during-job; test ! -e $2 ;; *) echo "$*" >>calls ;; esac'
: >during-job
stub journalctl true
stub scp true
printf 'EnvironmentFiles=/etc/omen/%s.env (ignore_errors=no)\n' status backup >units
stub systemd-run 'echo "$*" >>calls; env >>calls; test ! -e alert-fails'
printf 'runs_openbao=true\nruns_keylime=false\n' >machine
stub omen 'echo "omen $*" >>calls; [ "$2" != describe ] || cat machine'
stub bao 'echo "$*" >>calls; case "$*" in
status) echo "\"storage_type\": \"raft\"" ;; "read sys/audit") cat audit ;; *list-peers) cat peers ;; "policy list") cat policies ;;
"audit list"*) echo "\"omen/\"" ;; "token create"*) echo new ;; *lookup*) cat lookup >&2; test ! -s lookup ;; esac'
install /bin/true /etc/omen-programs/alert
protect() { omen-setup protect "$@" 2>&1 | grep error: || true; }
exit_code() { omen-setup protect "$@" >output 2>&1 && echo 0 || echo $?; }
settings() { grep -h ^OMEN /etc/omen/*.env | xargs; }
devices() { grep -c ^audit /etc/openbao/openbao.hcl || true; }
`

func TestProtectKeepsOrRefuses(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	dist := must.Get(filepath.Abs("../../dist"))(t)
	nstest.Mount(t, "tmpfs", "/run", "tmpfs", 0, "")
	const withToken, withAlert = "echo old >/etc/omen/status.token; ", "protect --alert /etc/omen-programs/alert"
	const withURLs = `printf https://b/TOKEN_2 | alert=x url=x omen-setup protect --heartbeat - --alert='https://a/TOKEN_1?a=$b&c' >output 2>&1`
	const onlyKeylime = `printf 'runs_openbao=false\nruns_keylime=true\n' >machine; `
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
		{"a program with arguments", "protect --alert 'mail root' | grep -c 'not an existing program'", "1"},
		{"a mail address", "protect --alert mailto:ops@example.test; settings", "OMEN_ALERT=ops@example.test OMEN_ALERT=ops@example.test"},
		{"two mail addresses", "protect --alert a@example.test,b@example.test | grep -c 'one mail address'", "1"},
		{"an scp target", "protect --copy 'ada@[::1]:~/backups'; settings", "OMEN_BACKUP_COPY=ada@[::1]:~/backups"},
		{"an option for scp", "protect --copy -oProxyCommand=x: | grep -c 'only letters'", "1"},
		{"URLs stay in their files", withURLs + "; settings; stat -c %a /etc/omen/*.url; cat /etc/omen/*.url; grep -rl TOKEN_ calls output /run /var/tmp/omen-setup* 2>/dev/null || true",
			"OMEN_ALERT=url-file:/etc/omen/alert.url OMEN_ALERT=url-file:/etc/omen/alert.url OMEN_HEARTBEAT=url-file:/etc/omen/heartbeat.url\n600\n600\n" +
				"https://a/TOKEN_1?a=$b&c\nhttps://b/TOKEN_2"},
		{"a replaced URL is deleted", withURLs + "; protect --alert ops@example.test --heartbeat none; find /etc/omen -name '*.url'; settings | grep -o 'OMEN_HEARTBEAT.*'", "OMEN_HEARTBEAT=none"},
		{"a failing URL replaces nothing", withURLs + "; touch alert-fails; exit_code --heartbeat https://c/TOKEN_3; cat /etc/omen/heartbeat.url; grep -rl TOKEN_ output /run || true", "1\nhttps://b/TOKEN_2"},
		{"a mistyped URL is not repeated", "exit_code --alert ntfy.example.test/TOKEN_1; grep -c TOKEN_ output || true", "1\n0"},
		{"no URL on standard input", "protect --heartbeat - </dev/null | grep -c 'has no URL'", "1"},
		{"each job runs once", "exit_code; grep ^start calls | xargs", "0\nstart omen-audit-log.service start omen-backup.service start omen-status.service"},
		{"also with a copy", "exit_code --copy backup:; grep -c ^start calls", "0\n3"},
		{"a failed backup", "touch omen-backup.service; exit_code; grep -c ^start calls", "1\n3"},
		{"a failed copy is not saved", "touch omen-backup.service; exit_code --copy backup:; settings", "1"},
		{"a finding is no failure", "echo 10 >omen-status.service; exit_code", "0"},
		{"a finding that reaches nobody", "echo 10 >omen-status.service; install -D /dev/null /var/lib/omen-status/alert-failed; exit_code; rm -r /var/lib/omen-status", "1"},
		{"a refused token", "echo 3 >omen-status.service; exit_code", "1"},
		{"an interrupted test", `echo '[ $2 != omen-backup.service ] || kill $PPID' >during-job; exit_code --copy backup:; settings; find /run -name '*trial*'`, "1"},
		{"a killed test", `echo '[ $2 != omen-backup.service ] || kill -9 $PPID' >during-job; exit_code --copy backup: 2>/dev/null; settings`, "137"},
		{"Keylime's machine", onlyKeylime + "exit_code; grep -E '^(start|omen job prepare)' calls | xargs", "0\nomen job prepare-database start omen-backup.service"},
		{"has no heartbeat", onlyKeylime + "protect --heartbeat https://b/ | grep -c 'no fleet check'", "1"},
		{"gets sqlite3", onlyKeylime + `stub apt-get 'echo "$*" >>calls'; rm /usr/bin/sqlite3; protect; grep -c 'install sqlite3' calls`, "1"},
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
