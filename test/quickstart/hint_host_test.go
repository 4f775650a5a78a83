// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"math/big"
	"regexp"
	"strings"
	"time"

	"funlab.casa/omen/internal/testutil/listenerca"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/wait"
)

const (
	agentConfig     = "/etc/omen-agent/agent.toml"
	agentLogCommand = "journalctl -o cat -u omen-agent.service"
)

// checkMaskedUnitHints checks the hints for units that are masked permanently or until the next
// boot.
func checkMaskedUnitHints(bao, web, _ *debianHost) {
	command := bao.mustRun("omen join-command nginx")
	for _, mask := range []string{"systemctl mask --now ", "systemctl mask --now --runtime "} {
		web.mustRun(mask + "omen-agent.service omen-agent-unseal.service")
		web.waitForDoctorMessage("agent-service", "the unit is masked").runHint("systemctl unmask")
		web.waitForDoctorMessage("unseal-service", "the unit is masked").runHint("systemctl unmask")
		web.mustRun("systemctl is-active omen-agent && systemctl is-enabled omen-agent-unseal")

		web.mustRun(mask + "omen-agent.service")
		web.waitForMessage(command, "is masked").runHint("systemctl unmask").waitUntilResolved()
		web.mustRun("systemctl start omen-agent")
	}
}

// installCertificate overwrites the nginx certificate with a self-signed certificate. notBefore and
// notAfter are relative to the current time.
func (h *debianHost) installCertificate(notBefore, notAfter time.Duration) {
	h.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must.OK(h.t, err)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: time.Now().Add(notBefore), NotAfter: time.Now().Add(notAfter)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	must.OK(h.t, err)
	h.WriteFile("/root/other.crt", string(listenerca.CertificatePEM(der)))
	h.mustRun("cat other.crt >/var/lib/omen-agent/nginx/current/nginx.crt")
}

func checkDoctorHints(_, web, _ *debianHost) {
	web.mustRun("systemctl stop omen-agent")
	web.installCertificate(time.Hour, 2*time.Hour)
	web.waitForMessage(web.waitForDoctorMessage("certificate-validity", "not valid before").findCommand("timedatectl"), "Universal time")
	web.installCertificate(-10*time.Hour, time.Hour)
	overdue := web.waitForDoctorMessage("certificate-validity", "renewal is overdue").runHint("omen-agent renew")
	web.waitForMessage(overdue.findCommand("systemctl status"), "inactive (dead)")
	overdue.waitUntilResolved()

	web.mustRun("systemctl disable omen-agent omen-agent-unseal && rm -r /run/omen-agent/nginx")
	sealed := web.waitForDoctorMessage("certificate-keys", "was not unsealed").runHint("omen-agent unseal").runHint("systemctl enable")
	sealed.waitUntilResolved()
	must.OK(web.t, web.PowerOff())
	web.boot()
	sealed.waitUntilResolved()
	web.mustRun("systemctl enable --now omen-agent && systemctl restart nginx")

	web.waitForMessage("omen-agent reload 0", "is not the omen-agent daemon").runHint("systemctl reload")
	web.waitForMessage(agentLogCommand, "configuration reloaded")
}

// withExtraConfig appends tables to agent.toml without reloading the daemon, and calls run. It then
// restores the file and restarts the daemon.
func (h *debianHost) withExtraConfig(tables string, run func()) {
	h.t.Helper()
	h.WriteFile("/root/tables", tables)
	h.mustRun("cp " + agentConfig + " plain.toml && cat tables >>" + agentConfig)
	run()
	h.mustRun("cat plain.toml >" + agentConfig + " && systemctl daemon-reload && systemctl reset-failed && systemctl restart omen-agent")
}

// checkOutputHints checks that token sinks, the metrics file and the Workload API work after the
// commands that "omen-agent doctor" suggests.
func checkOutputHints(bao, web, _ *debianHost) {
	bao.mustRun("bao write auth/tpm/role/app way_in=allow-list pcrs=7 ek_classes=virtual host_policy=false && bao write auth/tpm/host/web3 roles=omen,app")
	web.withExtraConfig("[[sink]]\nrole = \"app\"\nfile = \"/run/tokens/app/token\"\n", func() {
		web.waitForDoctorMessage("sinks", "no such file").mustRun("mkdir -p /run/tokens/app")
		web.waitForDoctorMessage("sinks", "no token was written yet").runHint("systemctl").waitUntilResolved()
	})
	bao.mustRun("bao write auth/tpm/host/web3 roles=omen")

	web.mustRun("mkdir -p /var/lib/exporter/text && ln -s text /var/lib/exporter/link")
	web.withExtraConfig("[metrics]\ntextfile = \"/var/lib/exporter/link/omen.prom\"\n", func() {
		link := web.waitForDoctorMessage("metrics-textfile", "does not follow the symlink")
		web.mustRun("systemctl daemon-reload && systemctl restart omen-agent")
		web.waitForMessage(agentLogCommand, "cannot write the metrics file")
		web.mustRun("sed -i s,/var/lib/exporter/link,$(" + link.findCommand("realpath") + "), " + agentConfig)
		missing := web.waitForDoctorMessage("metrics-textfile", "the file does not exist")
		web.waitForMessage(missing.findCommand("journalctl"), "cannot write the metrics file")
		link.runHint("systemctl daemon-reload").waitUntilResolved()
		missing.waitUntilResolved()
	})

	const mesh = "spiffe://example.test/mesh"
	bao.mustRun("bao read -format=json -field=data pki_int/roles/web3.nginx | bao write pki_int/roles/web3.server - && bao patch pki_int/roles/web3.server allowed_uri_sans=" + mesh)
	bao.mustRun(`bao policy read omen-host-web3 >policy && { cat policy; echo 'path "pki_int/sign/web3.server" { capabilities = ["update"] }'; } | bao policy write omen-host-web3 -`)
	web.withExtraConfig("[[certificate]]\nname = \"mesh\"\nprofile = \"general\"\nusage = \"server\"\ncommon_name = \"web3.example.test\"\nuri = \""+mesh+"\"\n"+
		"[certificate.files]\nfolder = \"/etc/mesh\"\n[workload_api]\ncertificate = \"mesh\"\nusers = [\"ada\"]\n", func() {
		web.waitForDoctorMessage("workload-api", "nothing is listening on the socket").runHint("systemctl").waitUntilResolved()
	})
	bao.mustRun("bao policy write omen-host-web3 policy && bao delete pki_int/roles/web3.server")
	web.mustRun("rm -rf /var/lib/omen-agent/mesh && omen-agent renew")
}

// checkLowRunSpaceHints checks the hint for a /run that has almost no free space, in which case
// systemd refuses to reload its units. /run is the container's own tmpfs.
func checkLowRunSpaceHints(_, web, _ *debianHost) {
	web.withExtraConfig("[metrics]\ntextfile = \"/var/lib/exporter/text/second.prom\"\n", func() {
		web.mustRun("mount -o remount,size=$(($(df --output=used /run | tail -n 1) + 4096))k /run && systemctl reload omen-agent")
		refused := web.waitForMessage(agentLogCommand, "cannot update the systemd units from agent.toml")
		web.waitForMessage(refused.findCommand("systemctl daemon-reload"), "not enough space")
		web.mustRun("mount -o remount,size=256m /run")
		refused.runHint("systemctl daemon-reload && systemctl restart")
		web.waitForDoctorMessage("daemon-reload", "omen-agent.service: up to date")
	})
}

func checkConflictingJobHints(_, web, _ *debianHost) {
	web.WriteFile("/usr/local/bin/old-renewal", "#!/bin/sh\nbao write pki_int/issue/web >/etc/nginx/omen/nginx.pem\n")
	web.WriteFile("/etc/systemd/system/old.service", "[Service]\nExecStart=/usr/local/bin/old-renewal\n")
	web.WriteFile("/etc/systemd/system/old.timer", "[Timer]\nOnActiveSec=1d\n[Install]\nWantedBy=timers.target\n")
	web.mustRun("chmod +x /usr/local/bin/old-renewal && systemctl enable --now old.timer")
	web.waitForDoctorMessage("rivals", "old.timer").mustRun("systemctl disable --now old.timer")
	web.waitForDoctorMessage("rivals", "old.timer: disabled")
	web.mustRun("rm /etc/systemd/system/old.* && systemctl daemon-reload && systemd-run --unit once --on-active=1d /usr/local/bin/old-renewal")
	transient := web.waitForDoctorMessage("rivals", "once.timer")
	web.mustRun("systemctl stop once.timer")
	transient.waitUntilResolved()
	web.mustRun("rm /usr/local/bin/old-renewal")
}

// checkPendingJoinHints checks the hints for a host that joins after OpenBao's listener has
// switched to a certificate from a different CA.
func checkPendingJoinHints(bao, web4 *debianHost) {
	web4.mustRun("systemctl stop omen-agent && omen-agent uninstall && rm -r /etc/omen-agent/joined && sed -i '3,$d' " + agentConfig)
	bao.mustRun("omen remove --yes db && omen unban --yes db")
	command := bao.mustRun("omen join-command shop")
	ca := testca.New(bao.t, "second")
	chain, key := ca.Issue(bao.t, testca.LeafOptions{Name: "bao.example.test", Usages: testca.ServerUsage()})
	bao.WriteFile("/etc/openbao/tls.crt", string(chain))
	bao.WriteFile("/etc/openbao/tls.key", string(key))
	bao.WriteFile("/etc/openbao-ca.pem", string(ca.RootPEM))
	bao.waitForMessage("systemctl restart openbao.service; timeout 60 sh -c 'until omen hosts; do sleep 0.2; done'", "web3")

	outdated := web4.waitForMessage(command+" --no-wait", "has no CA for the server's certificate")
	bao.mustRun(outdated.findCommand("omen init") + " --yes")
	waiting := web4.waitForMessage(bao.mustRun(outdated.findCommand("omen join-command")+" shop")+" --no-wait", "code ")
	code := regexp.MustCompile(`code (\S+)`).FindStringSubmatch(waiting.text)[1]
	approved := bao.waitForMessage("echo "+code+" | "+strings.Replace(waiting.findCommand("omen approve"), "<host>", "db", 1), "Approved db")
	bao.mustRun("omen apply --yes --no-ssh")
	web4.waitForMessage(waiting.findCommand("journalctl"), "renews the certificates from now on")
	bao.waitForMessage(approved.findCommand("omen host"), "active, logged in")
}

// checkExpiredCertificateHints checks the hint for an expired certificate. The certificate takes
// five minutes to expire, which is the shortest allowed lifetime. In the meantime, this function
// runs unrelated checks on host web4.
func checkExpiredCertificateHints(bao, web, web4 *debianHost) {
	web.mustRun(`systemctl stop omen-agent && sed -i '/^profile *= "nginx"/a ttl = "5m"' ` + agentConfig + " && omen-agent renew && omen-agent report")
	expiry := time.Now().Add(5 * time.Minute)
	checkTPMConflictHints(bao, web4)
	checkPendingJoinHints(bao, web4)
	wait.For(bao.t, 10*time.Minute, "the certificate to expire", func() bool { return !time.Now().Before(expiry) })
	web.waitForMessage(bao.waitForMessage("omen plan --no-ssh", "the certificate for nginx has expired").findCommand("omen-agent status"), "expired")
}
