// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nspawn"
	"funlab.casa/omen/internal/testutil/releases"
	"funlab.casa/omen/internal/util/termsafe"
)

// An operatedFleet is the fleet of docs/getting-started.md, together with the credentials that its
// operator keeps outside OpenBao.
type operatedFleet struct {
	*pageFleet
	unsealKey, rootToken string
}

// An operatorPage is a subtest that runs one page. It starts from a healthy fleet.
type operatorPage struct {
	name  string
	check func(*operatedFleet, *testing.T)
}

// TestRoutineOperationPages runs the pages about a running fleet, and finally uninstalls Omen.
func TestRoutineOperationPages(t *testing.T) {
	startOperatedFleet(t).runPages(t, []operatorPage{
		{"check-health", (*operatedFleet).checkHealthPage},
		{"production", (*operatedFleet).checkProductionPage},
		{"monitoring", (*operatedFleet).checkMonitoringPage},
		{"roll-back", (*operatedFleet).checkRollBackPage},
		{"revoke", (*operatedFleet).checkRevokePage},
		{"outages", (*operatedFleet).checkOutagesPage},
		{"uninstall", (*operatedFleet).checkUninstallPage},
	})
}

// TestUpgradePage upgrades a fleet from the previous build, and downgrades it again.
func TestUpgradePage(t *testing.T) {
	f := newReleasedFleet(t, releases.Previous)
	f.bao.mustRun("ln -s " + releases.Previous + " old")
	module := must.Get(filepath.Abs("../.."))(t)
	const path = "docs/upgrade.md#upgrade-omen"
	const versions = "omen version && bao read -field=running_plugin_version sys/auth/tpm && ssh web3 omen-agent version"
	oldVersion := strings.TrimPrefix(f.bao.mustRun("omen version"), "omen ")
	certificate := f.web.installedCertificate()

	runPage(t, module, page{path: path}, f.bao, f.web)
	if output := f.bao.mustRun(versions); strings.Contains(output, oldVersion) {
		t.Errorf("versions after the upgrade:\n%s", output)
	}
	if f.web.installedCertificate() != certificate {
		t.Error("the upgrade has renewed the certificate")
	}

	runPage(t, module, page{path: "docs/upgrade.md#downgrade", values: map[string]string{"OLD_VERSION": oldVersion}}, f.bao, f.web)
	if output := f.bao.mustRun(versions); strings.Count(output, oldVersion) != 3 {
		t.Errorf("versions after the downgrade:\n%s", output)
	}
}

// startOperatedFleet is like startFleet, but keeps the unseal key. For that, it initializes OpenBao
// again before it sets up Omen.
func startOperatedFleet(t *testing.T) *operatedFleet {
	t.Helper()
	f := &operatedFleet{pageFleet: startHosts(t)}
	f.unsealKey, f.rootToken = f.bao.resetOpenBao(openbaoConfig)
	f.bao.mustRun("bao operator unseal " + f.unsealKey)
	f.bao.waitForMessage("bao login "+f.rootToken, "Success")
	f.run(t, page{path: existingOpenBaoGuide})
	f.run(t, page{path: "docs/getting-started.md#get-certificates-for-nginx"})
	return f
}

// runPages runs each page as a subtest. It stops after a failure, which may have left the fleet in
// any state.
func (f *operatedFleet) runPages(t *testing.T, pages []operatorPage) {
	t.Helper()
	for _, p := range pages {
		passed := t.Run(p.name, func(t *testing.T) {
			hosts := *f.pageFleet
			hosts.bao = f.bao.forTest(t)
			hosts.web3 = f.web3.forTest(t)
			hosts.web4 = f.web4.forTest(t)
			p.check(&operatedFleet{&hosts, f.unsealKey, f.rootToken}, t)
		})
		if !passed {
			return
		}
	}
}

// runHowTo runs a part of a guide. If sections are given, it runs only those.
func (f *operatedFleet) runHowTo(t *testing.T, path string, events map[string]func(*pageRun), sections ...string) {
	t.Helper()
	f.run(t, page{
		path: path, events: events, sections: sections,
		values: map[string]string{"UNSEAL_KEY": f.unsealKey, "ROOT_TOKEN": f.rootToken},
	})
}

// installedCertificate returns the serial number of the certificate that nginx is configured to use.
func (h *debianHost) installedCertificate() string {
	h.t.Helper()
	return h.mustRun("openssl x509 -noout -serial -in /etc/nginx/omen/nginx.pem")
}

// renewAll renews the certificates of both web hosts.
func (f *operatedFleet) renewAll() {
	f.web3.mustRun("omen-agent renew")
	f.web4.mustRun("omen-agent renew")
}

func (f *operatedFleet) checkHealthPage(t *testing.T) {
	f.runHowTo(t, "docs/monitoring.md#check-that-all-hosts-are-healthy", nil)
	f.runHowTo(t, "docs/troubleshooting.md#start-here", nil)
	f.bao.mustRun("BAO_TOKEN=$(bao token create -policy=omen-status -field=token) omen plan --strict")
	f.bao.runAndMatch("0", "omen status --json", `"ok": true`, `"hosts": 2`, `"healthy": 2`, `"findings"`)
}

func (f *operatedFleet) checkProductionPage(t *testing.T) {
	f.runHowTo(t, "docs/production.md#audit-permissions", nil)
}

func (f *operatedFleet) checkMonitoringPage(t *testing.T) {
	// The page requires node_exporter's directory, and a way to send mail. These programs record what they would send.
	for _, h := range []*debianHost{f.bao, f.web3, f.web4} {
		h.writeProgram("/usr/bin/mail", recordingSendmail)
		h.mustRun("mkdir -p /var/lib/prometheus/node-exporter")
	}
	f.bao.writeProgram("/usr/sbin/sendmail", recordingSendmail)

	f.bao.mustRun("omen-setup protect --alert ops@example.test")
	f.bao.mustRun("echo " + termsafe.Quote(serveMonitor(f.web3)) + " | omen-setup protect --heartbeat -")
	f.run(t, page{path: "docs/monitoring.md#set-up-monitoring-and-alerts"})
	f.web3.runAndMatch("0", "cat "+monitorLog, urlToken)
	f.web3.runAndMatch("0", "cat /var/tmp/mail", "^-s omen: web3 root$", "^warning test")
	f.web3.waitForMessage("cat /var/lib/prometheus/node-exporter/omen-agent.prom", "omen_certificate_not_after_timestamp_seconds")

	f.bao.runAndMatch("0", "cat /var/tmp/mail", "^Subject: omen: bao$", "^warning test")
	f.bao.mustRun("! grep fleet /var/tmp/mail && omen quarantine --yes web4")
	f.bao.runAndMatch("0", "! systemctl start omen-status.service && cat /var/tmp/mail", "^warning fleet on bao", "^web4 .*quarantined")
	f.bao.runAndMatch("0", "BAO_ADDR=https://127.0.0.1:1 omen status --alert ops@example.test; cat /var/tmp/mail", "^critical fleet")
	f.bao.mustRun("omen enable --yes web4")
}

func (f *operatedFleet) checkRollBackPage(t *testing.T) {
	before := f.web3.installedCertificate()
	f.runHowTo(t, "docs/certificates.md#force-a-renewal-or-roll-one-back", nil, "Test a renewal")
	if f.web3.installedCertificate() != before {
		t.Error("the dry run has replaced the certificate")
	}
	f.runHowTo(t, "docs/certificates.md#force-a-renewal-or-roll-one-back", nil, "Renew now")
	previous := f.web3.installedCertificate()
	if previous == before {
		t.Error("the certificate was not renewed")
	}
	f.web3.mustRun("omen-agent renew")
	f.runHowTo(t, "docs/certificates.md#force-a-renewal-or-roll-one-back", nil, "Roll back to the previous certificate")
	if got := f.web3.installedCertificate(); got != previous {
		t.Errorf("after the rollback: got %s, want %s", got, previous)
	}
}

func (f *operatedFleet) checkRevokePage(t *testing.T) {
	serial := strings.TrimPrefix(f.web4.installedCertificate(), "serial=")
	f.runHowTo(t, "docs/certificates.md#revoke-one-certificate", nil)
	f.bao.runAndMatch("0", "bao read -field=certificate pki_int/cert/crl | openssl crl -noout -text", serial)
}

// useSoftwareTPMForAutoUnseal stands in for /dev/tpmrm0. A wrapper passes the software TPM's socket to
// "omen auto-unseal", and a drop-in lets the unit's sandbox reach that socket.
func (h *debianHost) useSoftwareTPMForAutoUnseal() {
	h.WriteFile("/usr/local/bin/omen", "#!/bin/sh\n[ \"$*\" != auto-unseal ] || set -- auto-unseal --tpm "+
		nspawn.TPMDevice(h.tpm)+"\nexec /usr/bin/omen \"$@\"\n")
	h.WriteFile("/usr/local/lib/systemd/system/omen-auto-unseal.service.d/test.conf",
		"[Service]\nRestrictAddressFamilies=AF_UNIX\nReadWritePaths="+nspawn.TPMDir+"\n")
	h.mustRun("chmod 0755 /usr/local/bin/omen")
}

func (f *operatedFleet) checkOutagesPage(t *testing.T) {
	f.bao.useSoftwareTPMForAutoUnseal()
	f.runHowTo(t, "docs/outages.md#plan-for-openbao-outages-and-power-cuts", map[string]func(*pageRun){"openBaoRestarts": func(*pageRun) {
		f.bao.mustRun("systemctl restart openbao.service")
		f.bao.waitForMessage("bao token lookup", "is sealed")
		f.bao.runAndMatch("3", "omen status", "is sealed")
	}})
	f.bao.mustRun("rm /usr/local/bin/omen && test ! -e /var/lib/omen/auto-unseal.json")
	f.bao.waitForMessage("bao token lookup", "policies")
}

// removePackageFirst removes omen-agent from web3, and follows the message up to the section that it names. That
// section's commands must do no harm if the reader overlooks the advice to reinstall.
func (f *operatedFleet) removePackageFirst(t *testing.T) {
	message := f.web3.runAndMatch("0", "apt-get -y remove omen-agent", "reinstall the package.*")
	section := must.Get(mdtest.FindReferences(message)[0].Read("../.."))(t)
	for _, block := range mdtest.ParseBlocks(section) {
		for _, exchange := range must.Get(mdtest.ParseExchanges(block.Text))(t) {
			f.web3.mustRun("! { " + exchange.Command + "; }")
		}
	}
	f.web3.mustRun("dpkg --install packages/omen-agent_*_amd64.deb")
}

func (f *operatedFleet) checkUninstallPage(t *testing.T) {
	// The page requires that no service uses Omen's files any more.
	f.web3.mustRun("rm /etc/nginx/conf.d/site.conf && systemctl reload nginx")

	const siteKey = "/etc/app/tls-client.key"
	original := f.web3.mustRun("mkdir /etc/app && openssl genpkey -algorithm ed25519 -out " + siteKey + " && cat " + siteKey)
	f.bao.mustRun(`printf '[host.web3.tls-client]\nnames = ["app.example.test"]\nfiles.directory = "/etc/app"\n' >>fleet.toml && omen apply --yes web3`)
	f.removePackageFirst(t)

	f.runHowTo(t, "docs/uninstall.md#uninstall-omen", nil)
	if restored := f.web3.mustRun("cat " + siteKey); restored != original {
		t.Error("the site's key is not restored")
	}
	f.web3.mustRun("systemctl restart nginx")
	const leftovers = "ls -d /usr/bin/omen-agent /etc/omen-agent /var/lib/omen-agent /etc/nginx/omen/* 2>/dev/null || true"
	if output := f.web3.mustRun(leftovers); output != "" {
		t.Errorf("leftover files:\n%s", output)
	}
	output := f.bao.mustRun("bao auth list && bao secrets list && bao policy list && bao plugin list auth")
	for _, word := range []string{"tpm", "pki_", "omen"} {
		if strings.Contains(output, word) {
			t.Errorf("OpenBao still has %s:\n%s", word, output)
		}
	}
	f.bao.mustRun("systemctl reset-failed && systemctl restart openbao.service")
	f.bao.waitForMessage("bao operator unseal "+f.unsealKey, "Cluster Name")
}
