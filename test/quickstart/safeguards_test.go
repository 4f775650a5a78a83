// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"strings"
	"testing"
)

const (
	recordingAlert = "#!/bin/sh\necho \"$OMEN_LEVEL $OMEN_KIND $OMEN_REASON\" >>/var/tmp/alerts\n"
	// recordingSendmail stands for a mail server, which the test hosts lack.
	recordingSendmail = "#!/bin/sh\n{ echo \"$@\"; cat; } >>/var/tmp/mail\n"
	runFleetCheck     = "systemctl reset-failed && systemctl start omen-status.service"
	timersAreOn       = "for timer in omen-backup omen-status omen-audit-log; do systemctl is-active $timer.timer; done | xargs"
)

func safeSitePage() page {
	return page{path: "docs/production.md#make-the-site-safe-to-leave", sections: []string{"Make the site safe to leave"}, values: map[string]string{}}
}

func (h *debianHost) writeProgram(path, text string) {
	h.t.Helper()
	h.WriteFile(path, text)
	h.mustRun("chmod 0755 " + path)
}

func TestNewSiteCanBeLeftAlone(t *testing.T) {
	g := newOpenBaoGuide(t)
	bao := g.bao
	g.runThrough(". /etc/profile.d")
	bao.WriteFile("/root/.profile", guideEnvironment+"\n")
	bao.expect(0, timersAreOn, "^active active active$")
	bao.expect(0, "bao audit list && bao auth list && bao policy list", "^omen/", "^userpass/", "^bao-admin$")

	// The jobs work, and stay quiet, before "omen init" and before the first apply.
	bao.writeProgram("/usr/local/bin/omen-alert", recordingAlert)
	bao.expect(0, "env -u BAO_ADDR -u BAO_CACERT -u BAO_TOKEN_PATH omen-setup protect --alert omen-alert && rm /var/tmp/alerts")
	const staysQuiet = runFleetCheck + " && systemctl start omen-backup.service && test ! -e /var/tmp/alerts"
	bao.expect(0, staysQuiet)
	g.runThrough("omen init --virtual-roots")
	bao.expect(0, staysQuiet)
	g.web.WriteFile("/etc/nginx/conf.d/site.conf", nginxSiteConfig)
	g.runThrough("omen apply")
	g.close()
	bao.waitForMessage("omen status", "1 of 1 host is healthy")
	bao.expect(0, staysQuiet)
	bao.expect(0, "omen status", "^note: No backup of this machine is copied", "^note: Auto-unseal is off", "^note: Nothing watches this machine")

	// web3 doubles as the machine that stores the backups, and as the outside monitor.
	heartbeatURL := serveMonitor(g.web)
	bao.mustRun("echo " + hostAddress("web3") + " backup.example.test >>/etc/hosts && ssh-keyscan backup.example.test >>.ssh/known_hosts")
	bao.mustRun("cp tpm-roots.pem vendor.pem")
	bao.writeProgram("/usr/sbin/sendmail", recordingSendmail)
	bao.useSoftwareTPMForAutoUnseal()
	p := safeSitePage()
	p.values["UNSEAL_KEY"] = g.secrets[0]
	p.values["HEARTBEAT_URL"] = heartbeatURL
	runPage(t, g.tools.Module, p, bao)
	g.web.expect(0, "ls omen-backups", `\.snap$`, `\.zip$`)
	g.web.expect(0, "grep -c 'GET /ping/"+urlToken+"' "+monitorLog, "^2$") // the test, and the fleet check
	bao.expect(0, "grep -E '^(-i|warning|critical)' /var/tmp/mail", `\A-i -- ops@example.test\nwarning test .*\n?\z`)
	bao.expect(0, "omen backup decrypt $(ls /var/lib/omen-backup/*.zip | tail -n 1) | tar -xO machine/etc/omen/backup.env", "^OMEN_BACKUP_COPY=backup.example.test:omen-backups$")
	bao.expect(0, "omen status >status && ! grep -iE 'alert|backup|heartbeat|auto-unseal' status")
	if files := g.filesWithSecrets(); files != "" {
		t.Errorf("files with secrets:\n%s", files)
	}

	checkAlertsByURL(bao, g.web, heartbeatURL)
	checkInterruptedCopyTest(bao)
	bao.mustRun("omen-setup protect --alert omen-alert")
	checkAuditLogLimit(bao)
	checkLostAuditLog(bao, g.web)

	bao.mustRun("omen remove --yes web3")
	bao.expect(0, "! { "+runFleetCheck+"; } && cat /var/tmp/alerts", "^warning fleet .*OpenBao has no hosts")
	bao.mustRun("bao auth disable tpm")
	bao.expect(0, "! { "+runFleetCheck+"; } && cat /var/tmp/alerts", "^warning fleet .*is not mounted")
}

const (
	urlToken   = "token-4f9a"
	monitorLog = "/var/log/nginx/monitor.log"
)

// serveMonitor makes nginx accept and log heartbeats and alerts, and returns the heartbeat's URL.
func serveMonitor(h *debianHost) string {
	h.WriteFile("/etc/nginx/conf.d/monitor.conf", "server { listen 8099; access_log "+monitorLog+"; location /gone { return 404; } location / { return 200; } }\n")
	h.mustRun("systemctl reload nginx")
	h.waitForMessage("curl -sf http://127.0.0.1:8099/ && echo ready", "ready")
	return "http://" + hostAddress(h.name) + ":8099/ping/" + urlToken
}

// checkAlertsByURL fills the disk of the backups, which both jobs must report.
func checkAlertsByURL(bao, monitor *debianHost, heartbeatURL string) {
	bao.t.Helper()
	alertURL := strings.Replace(heartbeatURL, "/ping/", "/topic/", 1)
	bao.expect(1, "omen-setup protect --alert "+strings.Replace(heartbeatURL, "/ping/", "/gone/", 1), "HTTP 404", "was not saved")
	bao.expect(0, "echo "+alertURL+" | omen-setup protect --alert -")
	monitor.mustRun(": >" + monitorLog)
	bao.mustRun("mount -t tmpfs -o size=1m,mode=0700 none /var/lib/omen-backup && ! cat /dev/zero >/var/lib/omen-backup/filler")
	bao.expect(10, "omen status", "are free on the disk of /var/lib/omen-backup")
	bao.expect(1, "omen-setup protect", "no space left on device", "the backup has failed", "The fleet check works, and has findings")
	monitor.expect(0, "grep -oE '(GET|POST) /[a-z]+' "+monitorLog+" | xargs", "^POST /topic POST /topic GET /ping$")
	bao.mustRun("umount /var/lib/omen-backup")
	bao.expect(0, "omen-setup protect")
	bao.expect(0, "{ journalctl --output=export; systemctl show 'omen-*' --all; } | grep -ac "+urlToken+"; grep -rl "+urlToken+" /etc /run/omen* /var/tmp /var/lib/omen* | sort | xargs",
		"^0$", "^/etc/omen/alert.url /etc/omen/heartbeat.url$")
}

// checkInterruptedCopyTest kills omen-setup during its test of a program, which no later backup may use.
func checkInterruptedCopyTest(bao *debianHost) {
	bao.t.Helper()
	bao.writeProgram("/usr/local/bin/interrupts", "#!/bin/sh\ntouch /var/tmp/interrupted\nkill -KILL $(cat /var/tmp/setup.pid) || true\n")
	bao.expect(0, "sh -c 'echo $$ >/var/tmp/setup.pid; exec omen-setup protect --copy interrupts'; test -e /var/tmp/interrupted")
	bao.waitForMessage("systemctl is-active omen-backup.service; true", "inactive")
	bao.expect(0, "rm /var/tmp/interrupted && systemctl start omen-backup.service && test ! -e /var/tmp/interrupted && ! grep interrupts /etc/omen/backup.env")
}

// checkLostAuditLog deletes the log's directory while OpenBao runs, and while it is stopped. It needs auto-unseal.
func checkLostAuditLog(bao, host *debianHost) {
	bao.t.Helper()
	const isLogging = "bao policy read omen-status >/dev/null; grep -q sys/policies/acl/omen-status /var/log/openbao/audit.log && stat -c '%U:%G %a' /var/log/openbao"
	bao.mustRun("chgrp adm /var/log/openbao && chmod 0750 /var/log/openbao && systemctl start omen-audit-log.service && rm -r /var/log/openbao")
	bao.waitForMessage(isLogging, "openbao:adm 750")
	bao.mustRun("systemctl stop omen-audit-log.timer omen-audit-log.service openbao.service && rm -r /var/log/openbao && systemctl start openbao.service")
	bao.waitForMessage(isLogging, "openbao:adm 750")
	host.mustRun("omen-agent renew")
}

// checkAuditLogLimit makes OpenBao log several times its limit, and leaves the rest to the timer.
func checkAuditLogLimit(bao *debianHost) {
	bao.t.Helper()
	bao.WriteFile("/etc/systemd/system/omen-audit-log.service.d/limit.conf", "[Service]\nEnvironment=OMEN_AUDIT_LOG_MB=1\n")
	bao.mustRun("systemctl daemon-reload")
	// OpenBao logs the keys of a request in full.
	const fill = `(head -c 600000 /dev/urandom | base64 -w 4000 | sed 's/.*/"&": 1,/;1s/^/{/' && echo '"last": 1}') | bao write cubbyhole/fill -`
	for range 3 {
		bao.mustRun(fill)
		bao.waitForMessage("[ $(du -sb /var/log/openbao | cut -f1) -le 1048576 ] && test -e /var/log/openbao/audit.log && echo below the limit", "below the limit")
	}
	bao.waitForMessage("journalctl -u omen-audit-log.service", "to keep the audit log below 1 MB")
	bao.expect(0, "bao policy read bao-admin >/dev/null && grep -c sys/policies/acl/bao-admin /var/log/openbao/audit*", `:[1-9]|^[1-9]`)
}

// jobsByHand sets up the fleet check, the backup and the audit log without omen-setup.
const jobsByHand = `set -e
install -d -m 0700 /etc/omen
bao token create -orphan -period=720h -no-default-policy -policy=omen-status -field=token >/etc/omen/status.token
bao policy write omen-backup /usr/share/omen/backup/omen-backup.hcl
bao token create -orphan -period=720h -policy=omen-backup -field=token >/etc/omen/backup.token
printf '%s\n' BAO_ADDR=$BAO_ADDR BAO_CACERT=$BAO_CACERT | tee /etc/omen/backup.env >/etc/omen/status.env
printf '# ours\nOMEN_FLEET=/root/fleet.toml\nOMEN_ALERT=/bin/true' >>/etc/omen/status.env
systemctl enable --now omen-status.timer omen-backup.timer
echo 'path "sys/health" { capabilities = ["read"] }' | bao policy write bao-admin -
bao auth enable userpass
install -d -m 0700 -o openbao -g openbao /var/log/openbao
cp /etc/openbao/openbao.hcl without-audit.hcl
printf 'audit "file" "main" {\n  options {\n    file_path = "/var/log/openbao/audit.log"\n  }\n}\n' >>/etc/openbao/openbao.hcl
systemctl reload openbao.service
mkdir /etc/systemd/system/omen-backup.timer.d
printf '[Timer]\nOnCalendar=14:30\n' >/etc/systemd/system/omen-backup.timer.d/noon.conf`

func TestProtectKeepsWhatSiteHas(t *testing.T) {
	g := newOpenBaoGuide(t)
	bao := g.bao
	g.setUpByHand()
	g.web.WriteFile("/etc/nginx/conf.d/site.conf", nginxSiteConfig)
	g.runThrough("omen apply")
	g.close()
	bao.WriteFile("/root/.profile", guideEnvironment+"\n")
	bao.mustRun(jobsByHand)
	bao.waitForMessage("bao audit list", "main/")
	bao.writeProgram("/usr/local/bin/omen-alert", recordingAlert)
	bao.writeProgram("/usr/local/bin/omen-copy", "#!/bin/sh\ncp \"$1\" /var/tmp/\n")
	bao.writeProgram("/usr/local/bin/writes-to-home", "#!/bin/sh\ntouch /root/written\n")
	const (
		protect  = "omen-setup protect --alert /usr/local/bin/omen-alert --copy /usr/local/bin/omen-copy"
		ownState = "cat /etc/omen/*.token /etc/openbao/openbao.hcl /etc/systemd/system/omen-*.d/* | sha256sum; bao policy read bao-admin; " +
			"grep -hvE '^OMEN_(ALERT|BACKUP_COPY)=' /etc/omen/*.env"
	)
	before := bao.mustRun(ownState)
	wantKept := func() {
		t.Helper()
		if after := bao.mustRun(ownState); after != before {
			t.Errorf("the site's state has changed from\n%s\nto\n%s", before, after)
		}
	}

	bao.expect(1, "BAO_TOKEN=$(bao token create -policy=omen-operator -field=token) "+protect, "administrator's token")
	bao.expect(1, "omen-setup protect --alert writes-to-home", "was not saved")
	bao.expect(1, "omen-setup protect --copy writes-to-home", "was not saved")
	bao.expect(1, "grep writes-to-home /etc/omen/*.env")
	for range 2 {
		bao.expect(0, protect, "keeps the audit log that it has")
		wantKept()
	}
	bao.expect(0, timersAreOn, "^active active inactive$")
	bao.expect(0, "grep -h OMEN_ALERT /etc/omen/*.env | xargs", "^"+strings.TrimSpace(strings.Repeat("OMEN_ALERT=/usr/local/bin/omen-alert ", 2))+"$")
	bao.expect(0, "ls /var/tmp/*.snap && test -e /etc/omen/backup.json")

	bao.mustRun("for job in status backup; do bao write auth/token/revoke token=@/etc/omen/$job.token; done")
	bao.expect(0, protect+" && "+runFleetCheck)

	// A device that OpenBao cannot open must not stay in the configuration.
	bao.mustRun("cat without-audit.hcl >/etc/openbao/openbao.hcl && systemctl reload openbao.service")
	bao.waitForMessage("bao audit list", "No audit devices")
	bao.mustRun("chown root: /var/log/openbao")
	bao.expect(1, protect, "is as before")
	bao.mustRun("cmp without-audit.hcl /etc/openbao/openbao.hcl && chown openbao: /var/log/openbao")
	bao.expect(0, protect+" && bao audit list && test -s /var/log/openbao/earlier-audit.log", "^omen/")
	bao.expect(0, timersAreOn, "^active active active$")

	// Keylime's own machine gets only the backup, and needs no bao.
	web := g.web
	web.mustRun("dpkg -i packages/omen_*_amd64.deb")
	web.WriteFile("/etc/systemd/system/keylime-verifier.service", "[Service]\nExecStart=/bin/true\n[Install]\nWantedBy=multi-user.target\n")
	web.mustRun("systemctl enable keylime-verifier.service")
	web.WriteFile("/root/openbao-ca.pem", bao.mustRun(`cat "$BAO_CACERT"`))
	web.writePrivateFile("/root/.vault-token", g.secrets[1])
	web.writeProgram("/usr/local/bin/omen-alert", recordingAlert)
	web.expect(1, guideAddress+"BAO_CACERT=openbao-ca.pem omen-setup protect --alert omen-alert", "cv_data.sqlite does not exist", "the backup has failed")
	web.expect(0, "cat /etc/omen/*.env /var/tmp/alerts", `^OMEN_ALERT=`, "^critical backup")
	web.expect(0, timersAreOn+" && ! ls /etc/omen/*.token", "^active inactive inactive$")
}
