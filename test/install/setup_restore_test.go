// SPDX-License-Identifier: Apache-2.0

package install

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/testenv"
)

// restoredHostScript gives the machine a real OpenBao and omen. A script stands in for systemd, and runs the
// backup's unit. The tests in test/quickstart use the real one.
const restoredHostScript = `
cp -r "$dist/backup" /usr/share/omen/
rm -rf /etc/omen /var/lib/omen* /var/lib/keylime /etc/keylime /etc/omen-agent /usr/lib/openbao bin/getent bin/uname
for dir in /var/log /var/tmp; do mount -t tmpfs tmpfs $dir; done
touch /usr/bin/bao; mount --bind "$bao" /usr/bin/bao
mount --bind "$(mktemp -d)" /root
id openbao >/dev/null 2>&1 || useradd --system openbao
chown openbao /opt/openbao/data
stub journalctl true
stub systemd-run 'for program; do :; done; exec "$program"'
stub systemctl 'for unit; do :; done
runs() { ! flock -n /run/openbao.lock true; }
case "$*" in
is-active*openbao.service) runs ;;
is-enabled*) test -e "/run/enabled-$unit" ;;
enable*openbao.service) runs && exit; flock -F /run/openbao.lock setpriv --reuid=openbao --regid=openbao --clear-groups \
	bao server -config=/etc/openbao/openbao.hcl >>/run/openbao.log 2>&1 </dev/null 9>&- & echo $! >/run/openbao.pid ;;
enable*) touch "/run/enabled-$unit" ;;
stop*) ! runs || kill $(cat /run/openbao.pid); flock /run/openbao.lock true ;;
kill*) kill -HUP $(cat /run/openbao.pid) ;;
*User*) echo openbao ;;
*EnvironmentFiles*) echo "EnvironmentFiles=/etc/omen/backup.env =/etc/omen/status.env " ;;
start*omen-backup.service) mkdir -p /var/lib/omen-backup; cd /var/lib/omen-backup
	env -i PATH="$PATH" BAO_TOKEN_PATH=/etc/omen/backup.token $(cat /etc/omen/backup.env /run/omen-setup-trial/*.env 2>/dev/null) \
		sh /usr/share/omen/backup/omen-backup.sh >>/run/backup.log 2>&1 ;;
esac'
mkdir /etc/omen-programs /run/copies
printf '#!/bin/sh\ntest -e /run/mail-works && echo alert >>/run/alerts\n' >/etc/omen-programs/alert
printf '#!/bin/sh\ncp "$1" /run/copies\n' >/etc/omen-programs/copy
chmod 0755 /etc/omen-programs/*
touch /run/mail-works

openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=bao -addext subjectAltName=DNS:localhost \
	-keyout /opt/openbao/tls/tls.key -out /opt/openbao/tls/tls.crt 2>/dev/null
chown openbao /opt/openbao/tls/tls.key
cat >/etc/openbao/openbao.hcl <<END
api_addr     = "https://localhost:8200"
cluster_addr = "https://127.0.0.1:8201"
storage "raft" {
  path                   = "/opt/openbao/data"
  performance_multiplier = 1
}
listener "tcp" {
  address       = "127.0.0.1:8200"
  tls_cert_file = "/opt/openbao/tls/tls.crt"
  tls_key_file  = "/opt/openbao/tls/tls.key"
}
END
echo 'export BAO_ADDR=https://localhost:8200 BAO_CACERT=/opt/openbao/tls/tls.crt BAO_TOKEN_PATH=/run/openbao-token' >/etc/profile.d/openbao.sh
. /etc/profile.d/openbao.sh
await() { timeout 120 sh -c "until $1; do sleep 0.1; done" >/dev/null 2>&1; }
systemctl enable --now openbao.service
await 'bao operator init -key-shares=1 -key-threshold=1 >init'
sed -n 's/^Initial Root Token: //p' init | tr -d '\n' >/run/openbao-token
{ sed -n 's/^Unseal Key 1: //p' init; echo; cat /run/openbao-token; echo; } >answers
head -n 1 answers | tr -d '\n' | bao write sys/unseal key=- >/dev/null
await 'bao secrets enable kv'
await 'bao kv put kv/app value=saved'
omen-setup protect --alert /etc/omen-programs/alert --copy /etc/omen-programs/copy
rm /run/copies/*; systemctl start omen-backup.service
cp -r /run/copies saved; cp /etc/omen/backup.token stolen
`

func TestRestoreScriptRehearsesRepairsAndRestores(t *testing.T) {
	testenv.Require(t, baotest.OpenBao())
	if !nstest.Enter(t) {
		return
	}
	dist := must.Get(filepath.Abs("../../dist"))(t)
	bao := must.Get(baotest.FindBao())(t)
	nstest.Mount(t, "tmpfs", "/run", "tmpfs", 0, "")
	// The checkout may be below /root, which the test replaces.
	nstest.Run(t, "sh", "-ec", `mkdir /run/dist /run/bin; mount --bind "$0" /run/dist; mount --bind "$0/../bin" /run/bin`, dist)
	run := enterAgentImageHost(t)
	step := func(script string, wanted ...string) {
		t.Helper()
		output, ok := run("export HOME=/root; " + script)
		if !ok || slices.ContainsFunc(wanted, func(text string) bool { return !strings.Contains(output, text) }) {
			logs, _ := run("tail /run/openbao.log /run/backup.log")
			t.Fatalf("want %q in:\n%s\n%s", wanted, output, logs)
		}
	}
	step("dist=/run/dist bao=" + bao + "\n" + setupHostScript + restoredHostScript)
	const (
		asRoot  = ". /etc/profile.d/openbao.sh; "
		marker  = "/var/lib/omen-status/restore-test-failed"
		isSaved = asRoot + "bao kv get -field=value kv/app | grep -qx saved; ! BAO_TOKEN_PATH=stolen bao token lookup >/dev/null 2>&1"
	)
	step("omen-setup restore --rehearse saved/*.zip <answers; test ! -e /var/lib/omen-restore", "The rehearsal has succeeded")
	step("! omen-setup restore saved/*.zip <answers", "already has data", "--in-place")

	step("systemctl stop openbao.service; echo damaged >/opt/openbao/data/vault.db; rm /run/alerts /run/copies/*")
	step("omen-setup restore --in-place --yes saved/*.zip <answers", "Next steps", "earlier storage")
	step(isSaved)
	step("test ! -e "+marker+"; cat /run/alerts; ls /run/copies", "alert", ".zip", ".snap")

	// The new machine has no mail yet.
	step("systemctl stop openbao.service; rm -r /etc/omen /etc/omen-programs /etc/profile.d/openbao.sh /var/lib/omen* /opt/openbao/*/* /var/log/openbao " +
		"/run/enabled-* /run/openbao-token /run/mail-works /run/copies/*; echo '# packaged' >/etc/openbao/openbao.hcl; rm bin/dpkg; ln -s /bin/true bin/dpkg")
	step("cp saved/*.snap plain.snap; ! omen-setup restore plain.snap", "hint: copy the omen-MACHINE-TIME.zip")
	step("omen-setup restore --yes saved/*.snap <answers", "the test alert has failed", "Restored the backup", `run "omen-setup protect"`)
	step(isSaved)
	step("ls /run/copies /run/enabled-*", ".zip", "omen-backup.timer", "omen-status.timer")
	step(asRoot+"! omen-setup protect && test -e "+marker, "the test alert has failed")
	step(asRoot + "touch /run/mail-works; omen-setup protect; test ! -e " + marker)
}
