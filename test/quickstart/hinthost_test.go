// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"errors"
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
	agentConfig = "/etc/omen-agent/agent.toml"
	agentLog    = "journalctl -o cat -u omen-agent.service"
)

// Units are masked for good, and until the next boot.
func hintsForMasks(bao, web, _ *machine) {
	line := bao.types("omen join-line nginx")
	for _, mask := range []string{"systemctl mask --now ", "systemctl mask --now --runtime "} {
		web.types(mask + "omen-agent.service omen-agent-unseal.service")
		web.doctorSees("agent-service", "it is masked").follow("systemctl unmask")
		web.doctorSees("unseal-service", "it is masked").follow("systemctl unmask")
		web.types("systemctl is-active omen-agent && systemctl is-enabled omen-agent-unseal")

		web.types(mask + "omen-agent.service")
		web.sees(line, "is masked").follow("systemctl unmask").isGone()
		web.types("systemctl start omen-agent")
	}
}

// installs puts a certificate with this validity in the place of that of nginx.
func (m *machine) installs(from, until time.Duration) {
	m.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must.OK(m.t, err)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: time.Now().Add(from), NotAfter: time.Now().Add(until)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	must.OK(m.t, err)
	m.WriteFile("/root/other.crt", string(listenerca.CertificatePEM(der)))
	m.types("cat other.crt >/var/lib/omen-agent/nginx/current/nginx.crt")
}

func hintsForDoctor(_, web, _ *machine) {
	web.types("systemctl stop omen-agent")
	web.installs(time.Hour, 2*time.Hour)
	web.sees(web.doctorSees("certificate-validity", "not valid before").command("timedatectl"), "Universal time")
	web.installs(-10*time.Hour, time.Hour)
	overdue := web.doctorSees("certificate-validity", "renewal is overdue").follow("omen-agent renew")
	web.sees(overdue.command("systemctl status"), "inactive (dead)")
	overdue.isGone()

	web.types("systemctl disable omen-agent omen-agent-unseal && rm -r /run/omen-agent/nginx")
	sealed := web.doctorSees("certificate-keys", "was not unsealed").follow("omen-agent unseal").follow("systemctl enable")
	sealed.isGone()
	must.OK(web.t, web.Cut())
	web.boot()
	sealed.isGone()
	web.types("systemctl enable --now omen-agent && systemctl restart nginx")

	web.sees("omen-agent reload 0", "is not omen-agent run").follow("systemctl reload")
	web.sees(agentLog, "configuration reloaded")
}

// with plays a part while agent.toml has more tables, of which the running agent knows nothing.
func (m *machine) with(tables string, play func()) {
	m.t.Helper()
	m.WriteFile("/root/tables", tables)
	m.types("cp " + agentConfig + " plain.toml && cat tables >>" + agentConfig)
	play()
	m.types("cat plain.toml >" + agentConfig + " && systemctl daemon-reload && systemctl reset-failed && systemctl restart omen-agent")
}

// The agent serves sinks, the Workload API and metrics after the commands of the doctor.
func hintsForOutputs(bao, web, _ *machine) {
	bao.types("bao write auth/tpm/role/app way_in=allow-list pcrs=7 ek_classes=virtual host_policy=false && bao write auth/tpm/host/web3 roles=omen,app")
	web.with("[[sink]]\nrole = \"app\"\nfile = \"/run/tokens/app/token\"\n", func() {
		web.doctorSees("sinks", "no such file").follow("mkdir")
		web.doctorSees("sinks", "no token was written yet").follow("systemctl").isGone()
	})
	bao.types("bao write auth/tpm/host/web3 roles=omen")

	web.types("mkdir -p /var/lib/exporter/text && ln -s text /var/lib/exporter/link")
	web.with("[metrics]\ntextfile = \"/var/lib/exporter/link/omen.prom\"\n", func() {
		link := web.doctorSees("metrics-textfile", "does not follow the symbolic link")
		web.types("systemctl daemon-reload && systemctl restart omen-agent")
		web.sees(agentLog, "cannot write the metrics file")
		web.types("sed -i s,/var/lib/exporter/link,$(" + link.command("realpath") + "), " + agentConfig)
		missing := web.doctorSees("metrics-textfile", "the file does not exist")
		web.sees(missing.command("journalctl"), "cannot write the metrics file")
		link.follow("systemctl daemon-reload").isGone()
		missing.isGone()
	})

	const mesh = "spiffe://example.test/mesh"
	bao.types("bao read -format=json -field=data pki_int/roles/web3.nginx | bao write pki_int/roles/web3.server - && bao patch pki_int/roles/web3.server allowed_uri_sans=" + mesh)
	bao.types(`bao policy read omen-host-web3 >policy && { cat policy; echo 'path "pki_int/sign/web3.server" { capabilities = ["update"] }'; } | bao policy write omen-host-web3 -`)
	web.with("[[certificate]]\nname = \"mesh\"\nprofile = \"general\"\nusage = \"server\"\ncommon_name = \"web3.example.test\"\nuri = \""+mesh+"\"\n"+
		"[certificate.files]\nfolder = \"/etc/mesh\"\n[workload_api]\ncertificate = \"mesh\"\nusers = [\"ada\"]\n", func() {
		web.doctorSees("workload-api", "no program serves it").follow("systemctl").isGone()
	})
	bao.types("bao policy write omen-host-web3 policy && bao delete pki_int/roles/web3.server")
	web.types("rm -rf /var/lib/omen-agent/mesh && omen-agent renew")
}

// systemd refuses to read its units while /run, a tmpfs of the machine's own, is almost full.
func hintsForFullRun(_, web, _ *machine) {
	web.with("[metrics]\ntextfile = \"/var/lib/exporter/text/second.prom\"\n", func() {
		web.types("mount -o remount,size=$(($(df --output=used /run | tail -n 1) + 4096))k /run && systemctl reload omen-agent")
		refused := web.sees(agentLog, "cannot have systemd read agent.toml again")
		web.sees(refused.command("systemctl daemon-reload"), "not enough space")
		web.types("mount -o remount,size=256m /run")
		refused.follow("systemctl daemon-reload && systemctl restart")
		web.doctorSees("daemon-reload", "omen-agent.service: up to date")
	})
}

func hintsForRivals(_, web, _ *machine) {
	web.WriteFile("/usr/local/bin/old-renewal", "#!/bin/sh\nbao write pki_int/issue/web >/etc/nginx/omen/nginx.pem\n")
	web.WriteFile("/etc/systemd/system/old.service", "[Service]\nExecStart=/usr/local/bin/old-renewal\n")
	web.WriteFile("/etc/systemd/system/old.timer", "[Timer]\nOnActiveSec=1d\n[Install]\nWantedBy=timers.target\n")
	web.types("chmod +x /usr/local/bin/old-renewal && systemctl enable --now old.timer")
	web.doctorSees("rivals", "old.timer").follow("systemctl disable").doctorSees("rivals", "old.timer: disabled")
	web.types("rm /etc/systemd/system/old.* && systemctl daemon-reload && systemd-run --unit once --on-active=1d /usr/local/bin/old-renewal")
	web.doctorSees("rivals", "once.timer").follow("systemctl stop").isGone()
	web.types("rm /usr/local/bin/old-renewal")
}

// A machine joins after OpenBao has got a certificate of another CA.
func hintsForWaiting(bao, other *machine) {
	other.types("systemctl stop omen-agent && omen-agent uninstall && rm -r /etc/omen-agent/joined && sed -i '3,$d' " + agentConfig)
	bao.types("omen remove --yes db && omen release --yes db")
	line := bao.types("omen join-line shop")
	ca := testca.New(bao.t, "second")
	chain, key := ca.Issue(bao.t, testca.Want{Name: "bao.example.test", Usages: testca.Server()})
	bao.WriteFile("/etc/openbao/tls.crt", string(chain))
	bao.WriteFile("/etc/openbao/tls.key", string(key))
	bao.WriteFile("/etc/openbao-ca.pem", string(ca.RootPEM))
	bao.sees("systemctl restart openbao.service; timeout 60 sh -c 'until omen hosts; do sleep 0.2; done'", "web3")

	outdated := other.sees(line+" --no-wait", "has no CA for the server's certificate")
	bao.types(outdated.command("omen init") + " --yes")
	waiting := other.sees(bao.types(outdated.command("omen join-line")+" shop")+" --no-wait", "code ")
	code := regexp.MustCompile(`code (\S+)`).FindStringSubmatch(waiting.text)[1]
	approved := bao.sees("echo "+code+" | "+strings.Replace(waiting.command("omen approve"), "<host>", "db", 1), "is approved")
	bao.types("omen apply --yes --no-ssh")
	other.sees(waiting.command("journalctl"), "renews from here on")
	bao.sees(approved.command("omen host"), "active, logged in")
}

// The shortest certificate that a host may have ends while the other machine has its parts.
func hintsForExpired(bao, web, other *machine) {
	web.types(`systemctl stop omen-agent && sed -i '/^profile *= "nginx"/a ttl = "5m"' ` + agentConfig + " && omen-agent renew && omen-agent report")
	ends := time.Now().Add(5 * time.Minute)
	hintsForBoards(bao, other)
	hintsForWaiting(bao, other)
	must.OK(bao.t, wait.Poll(bao.t.Context(), func(context.Context) error {
		if time.Now().Before(ends) {
			return errors.New("the certificate is still valid")
		}
		return nil
	}))
	web.sees(bao.sees("omen plan --no-ssh", "has an expired certificate").command("omen-agent status"), "expired")
}
