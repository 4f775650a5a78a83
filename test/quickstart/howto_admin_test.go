// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
)

// TestAdministrationPages runs the pages that depend on the files and the self-signed certificate
// of docs/getting-started.md. After the first page, it no longer uses the root token.
func TestAdministrationPages(t *testing.T) {
	startFleetFromSetupGuide(t).runPages(t, []operatorPage{
		{"staff-access", (*operatedFleet).checkStaffAccessPage},
		{"nightly-backup", (*operatedFleet).checkNightlyBackupPage},
		{"audit-log", (*operatedFleet).checkAuditLogPage},
		{"renew-intermediate", (*operatedFleet).checkRenewIntermediatePage},
		{"expired-certificate", (*operatedFleet).checkExpiredCertificatePage},
		{"openbao-address", (*operatedFleet).checkOpenBaoAddressPage},
		{"openbao-certificate", (*operatedFleet).checkOpenBaoCertificatePage},
		{"mutual-tls", (*operatedFleet).checkMutualTLSPage}, // last, because its host web5 ends with it
	})
}

// startFleetFromSetupGuide sets up OpenBao as docs/getting-started.md describes, and then
// adds the hosts of docs/getting-started.md.
func startFleetFromSetupGuide(t *testing.T) *operatedFleet {
	t.Helper()
	g := newOpenBaoGuide(t)
	g.runThrough("omen init --virtual-roots")
	g.close()
	g.bao.WriteFile("/root/.profile", guideEnvironment+"export DEBIAN_FRONTEND=noninteractive\n")
	g.bao.mustRun("cp tpm-roots.pem vendor.pem && ssh-keyscan -t ed25519 web3 >>.ssh/known_hosts")

	f := &pageFleet{tools: g.tools, bao: g.bao, web3: g.web, sshPublicKey: g.sshPublicKey}
	f.web4 = f.startHost(t, "web4")
	sections := []string{"1. Point nginx at the certificate", "2. List your hosts", "3. Apply the file"}
	f.run(t, page{path: "docs/getting-started.md#get-certificates-for-nginx", sections: sections})
	return &operatedFleet{f, g.secrets[0], g.secrets[1]}
}

func (f *operatedFleet) checkStaffAccessPage(t *testing.T) {
	// web4 doubles as the colleague's machine, which needs both commands and OpenBao's CA.
	laptop := f.web4.forTest(t)
	laptop.name = "laptop"
	must.OK(t, os.WriteFile(filepath.Join(laptop.RootDir(), "usr/bin/bao"), must.Get(os.ReadFile(must.Get(baotest.FindBao())(t)))(t), 0o755))
	laptop.mustRun("dpkg -i packages/omen_*_amd64.deb")
	laptop.WriteFile("/root/openbao-ca.pem", f.bao.mustRun(`cat "$BAO_CACERT"`))

	f.run(t, page{path: "docs/production.md#give-a-colleague-access-or-remove-it"}, laptop)
	f.bao.runAndMatch("2", "bao read auth/userpass/users/ada", "No value found")
	f.bao.runAndMatch("0", "bao policy list", "^omen-on-call$", "^omen-operator$", "^omen-status$")
	const asOnCall = "BAO_TOKEN=$(bao token create -policy=omen-on-call -field=token) "
	f.bao.mustRun(asOnCall + "omen hosts")
	f.bao.runAndMatch("2", asOnCall+"bao policy list", "permission denied")

	f.bao.mustRun("bao write auth/userpass/users/grace password=test token_policies=bao-admin && " +
		"bao login -no-print -method=userpass username=grace password=test")
	f.bao.mustRun("omen audit")
	f.renewAll()
}

func (f *operatedFleet) checkNightlyBackupPage(t *testing.T) {
	f.bao.mustRun("systemctl start omen-backup.service")
	f.bao.runAndMatch("2", "BAO_TOKEN_PATH=/etc/omen/backup.token bao policy list", "permission denied")
	f.bao.runAndMatch("0", "systemctl list-timers --no-pager omen-backup.timer", "02:30:00")

	f.bao.mustRun("mkdir /etc/systemd/system/omen-backup.timer.d")
	f.runHowTo(t, "docs/reference/restore.md#back-up-more-often", nil)
	f.bao.runAndMatch("0", "systemctl daemon-reload && systemctl show --property=TimersCalendar omen-backup.timer", `\A.*\*:00/30:00[^\n]*\s*\z`)
	f.bao.mustRun("systemctl revert omen-backup.timer")

	// The job must delete only old snapshots, and only after it has copied the new snapshot.
	const dir = "/var/lib/omen-backup"
	f.bao.mustRun("cd " + dir + " && rm ./* && touch -d '15 days ago' openbao-20200101T000000Z.snap && touch -d '13 days ago' openbao-20200103T000000Z.snap")
	f.bao.mustRun("echo OMEN_BACKUP_COPY=/bin/false >>/etc/omen/backup.env && ! systemctl start omen-backup.service && test -e " + dir + "/openbao-20200101T000000Z.snap")
	f.bao.WriteFile("/usr/local/bin/copy-snapshot", "#!/bin/sh\ncp \"$1\" /var/tmp/copy.snap\n")
	f.bao.mustRun("chmod 0755 /usr/local/bin/copy-snapshot && echo OMEN_BACKUP_COPY=/usr/local/bin/copy-snapshot >>/etc/omen/backup.env")
	f.bao.mustRun("systemctl start omen-backup.service && cd " + dir + " && test ! -e openbao-20200101T000000Z.snap && test -e openbao-20200103T000000Z.snap")

	f.bao.mustRun("bao policy delete omen-backup && bao operator raft snapshot restore /var/tmp/copy.snap")
	f.bao.waitForMessage("bao policy read omen-backup", "sys/storage/raft/snapshot")
	f.bao.waitForMessage("omen status", "2 of 2 hosts are healthy")
}

func (f *operatedFleet) checkAuditLogPage(t *testing.T) {
	f.runHowTo(t, "docs/production.md#keep-a-record-of-issued-certificates", nil)

	const log = "/var/log/openbao/audit.log"
	serial := f.web3.runAndMatch("0", "omen-agent status", `serial +([0-9a-f:]+)`)
	f.bao.mustRun("grep -qF " + serial + " " + log)
}

func (f *operatedFleet) checkRenewIntermediatePage(t *testing.T) {
	f.web3.mustRun("mkdir -p /etc/cron.hourly") // the image has no cron, and the page runs the job itself
	f.runHowTo(t, "docs/cas.md#publish-a-certificate-revocation-list-crl", nil)
	f.runHowTo(t, "docs/cas.md#issue-a-certificate-for-a-printer-or-a-switch", nil)
	f.runHowTo(t, "docs/cas.md#issue-a-client-certificate-for-a-person", nil)
	f.bao.mustRun("openssl pkcs12 -export -in ada.pem -out ada.p12 -passout pass:test")
	f.bao.mustRun("openssl rsa -in printer1.pem -noout && omen audit")
	f.bao.runAndMatch("0", "bao list -detailed pki_int/certs/detailed", "printer1.example.test", "ada.users.example.test", "web3.example.test")

	root := f.bao.mustRun("omen ca --pem")
	f.runHowTo(t, "docs/cas.md#renew-the-intermediate-ca-and-keep-the-root", nil)

	// web3 has a certificate from the new intermediate, and web4 still has one from the old.
	wantServed(t, root, "web3", "web3.example.test")
	wantServed(t, root, "web4", "www.example.test")
	f.bao.runAndMatch("0", "openssl x509 -in intermediate.crt -noout -ext basicConstraints,nameConstraints", "pathlen:0", "DNS:example.test")
	f.bao.mustRun("omen audit && omen plan")
}

// checkExpiredCertificatePage starts from the worst case, in which OpenBao has also restarted since the expiry.
func (f *operatedFleet) checkExpiredCertificatePage(t *testing.T) {
	f.shortenListenerCertificate(t, time.Minute)
	f.bao.mustRun("omen init --yes --listener-ca /opt/openbao/tls/tls.crt && omen apply --yes")
	f.web3.mustRun("omen-agent renew")
	f.web3.waitForMessage("omen-agent login", "bad-certificate")
	f.bao.mustRun("systemctl restart openbao.service")
	f.bao.waitForMessage("bao status", "certificate has expired")

	f.runHowTo(t, "docs/production.md#renew-the-self-signed-certificate", map[string]func(*pageRun){"unsealIfSealed": func(*pageRun) {
		f.unsealAsColleague()
	}})
	f.renewAll()
	f.bao.waitForMessage("omen status", "2 of 2 hosts are healthy")
	f.bao.mustRun("systemctl start omen-backup.service && omen plan --strict")
}

// shortenListenerCertificate signs OpenBao's certificate again, because openssl counts only whole days.
func (f *operatedFleet) shortenListenerCertificate(t *testing.T, lifetime time.Duration) {
	const path = "/opt/openbao/tls/tls"
	pair := must.Get(tls.X509KeyPair([]byte(f.bao.mustRun("cat "+path+".crt")), []byte(f.bao.mustRun("cat "+path+".key"))))(t)
	pair.Leaf.NotAfter = time.Now().Add(lifetime)
	der := must.Get(x509.CreateCertificate(rand.Reader, pair.Leaf, pair.Leaf, pair.Leaf.PublicKey, pair.PrivateKey))(t)
	f.bao.WriteFile(path+".crt", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})))
	f.bao.mustRun("systemctl reload openbao.service")
	f.bao.waitForMessage("bao status", "Cluster Name")
}

// unsealAsColleague has no login, and checks that it cannot start a procedure in which the unseal key would yield one.
func (f *operatedFleet) unsealAsColleague() {
	const withoutLogin = "BAO_TOKEN_PATH=/dev/null "
	f.bao.waitForMessage(withoutLogin+"bao operator unseal "+f.unsealKey, "Cluster Name")
	f.bao.waitForMessage("bao token lookup", "policies")
	for _, path := range []string{"sys/generate-root/attempt", "sys/generate-root-token/attempt", "sys/rekey/init", "sys/rotate/root/init"} {
		f.bao.runAndMatch("2", withoutLogin+"bao write -f "+path, "Code: 40[35]")
	}
}

func (f *operatedFleet) checkOpenBaoAddressPage(t *testing.T) {
	hosts := []*debianHost{f.bao, f.web3, f.web4}
	for _, h := range hosts {
		h.mustRun("echo " + hostAddress("bao") + " openbao.example.test >>/etc/hosts")
	}
	f.runHowTo(t, "docs/reference/openbao.md#change-openbaos-name-or-address", nil)

	// The last step deletes the old name, and changes the address in the reader's shell.
	for _, h := range hosts {
		h.mustRun(`sed -i '/ bao.example.test /d' /etc/hosts`)
	}
	f.bao.mustRun("sed -i 's|//bao|//openbao|' .profile")
	f.web3.runAndMatch("0", "cat "+agentConfig, `^addresses += \["https://openbao.example.test:8200"\]`)
	f.renewAll()
	f.bao.mustRun("omen init --yes && omen status")
}

// listenerCertificateFuncs defines two shell functions. "new_ca NAME" creates NAME-ca.pem, and
// "issue CA NAME" uses such a CA to create NAME.crt and NAME.key for OpenBao's listener.
const listenerCertificateFuncs = `request() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 "$@"; }
new_ca() { request -subj "/CN=$1" -keyout "$1-ca.key" -out "$1-ca.pem"; }
issue() {
	request -subj /CN=bao.example.test -CA "$1-ca.pem" -CAkey "$1-ca.key" -keyout "$2.key" -out "$2.crt" \
		-addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:bao.example.test,DNS:openbao.example.test
}
`

func (f *operatedFleet) checkOpenBaoCertificatePage(t *testing.T) {
	// The page requires new certificates from the reader's CAs.
	f.bao.mustRun(listenerCertificateFuncs + "new_ca new && issue new new && issue new renewed")

	f.runHowTo(t, "docs/reference/openbao.md#move-the-listener-to-another-ca", nil, "1. Distribute the new CA", "2. Check that everything is ready")
	f.bao.mustRun("echo export BAO_CACERT=/etc/openbao-ca.pem >>.profile")
	f.run(t, page{path: "docs/production.md#renew-it-with-the-same-ca", values: map[string]string{"renewed": "new"}})
	f.runHowTo(t, "docs/reference/openbao.md#4-withdraw-the-old-ca", nil)
	f.bao.mustRun("ssh web3 cat /etc/omen-agent/joined/openbao-ca.pem | cmp - new-ca.pem")
	f.web3.mustRun("omen-agent renew")

	f.runHowTo(t, "docs/production.md#renew-it-with-the-same-ca", nil)
	f.runHowTo(t, "docs/reference/openbao.md#if-openbao-already-uses-another-ca", map[string]func(*pageRun){"listenerSwitched": func(*pageRun) {
		f.web3.mustRun("omen-agent renew")
		f.bao.mustRun(listenerCertificateFuncs + "new_ca other && issue other /opt/openbao/tls/tls && systemctl reload openbao.service")
		f.web3.waitForMessage("omen-agent login", "unknown-ca")
	}})
	f.renewAll()
}

func (f *operatedFleet) checkMutualTLSPage(t *testing.T) {
	runtime.LockOSThread() // the new container is killed when this thread exits
	database := f.startPostgreSQLHost(t, "web5")
	database.mustRun("echo " + hostAddress("bao") + " openbao.example.test >>/etc/hosts")
	f.run(t, page{path: "docs/certificates.md#get-a-certificate-for-postgresql-grafana-or-any-other-service", sections: []string{"Use a built-in profile"}}, database)

	// The client's host needs psql, the client's user and the database's DNS name.
	image := filepath.Join(f.tools.Module, ".cache/debian-services.tar")
	tar := exec.CommandContext(t.Context(), "tar", "--skip-old-files", "--wildcards", "-xf", image, "-C", f.web4.RootDir(),
		"./usr/lib/postgresql/15/bin/psql", "./usr/lib/x86_64-linux-gnu/lib*.so.*")
	if output, err := tar.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	f.web4.mustRun("ln -s /usr/lib/postgresql/15/bin/psql /usr/bin/ && useradd --system --user-group app")
	f.web4.mustRun("echo " + hostAddress("web5") + " db.example.test >>/etc/hosts")

	f.run(t, page{path: "docs/certificates.md#set-up-mutual-tls-mtls-between-two-services"}, database)

	// Both sides must still work after a renewal, and omen-agent must still see the certificates.
	f.renewAll()
	database.mustRun("omen-agent renew")
	for _, server := range []*debianHost{f.web3, database} {
		server.runAndMatch("0", "omen-agent verify", "^ok .* installed certificate is served")
	}
	const (
		asClient = "cd /etc/ssl/omen/tls-client && runuser -u app -- "
		curl     = "curl --silent --head --cacert ca.crt --cert tls-client.crt --key tls-client.key https://web3.example.test"
		psql     = "psql -c 'select 1' 'host=db.example.test dbname=app sslmode=verify-full sslrootcert=ca.crt "
		psqlCert = psql + "sslcert=tls-client.crt sslkey=tls-client.key'"
	)
	f.web4.runAndMatch("0", asClient+curl, "200 OK")
	f.web4.mustRun(asClient + psqlCert)
	f.web4.runAndMatch("2", asClient+psql+"'", "requires a valid client certificate")

	// A server's certificate is refused, and so is a client certificate for a different name.
	f.web4.runAndMatch("0", "cd /etc/nginx/omen && "+strings.ReplaceAll(curl, "tls-client", "nginx"), "400 Bad Request")
	f.bao.mustRun("sed -i s/app.example.test/other.example.test/ fleet.toml && omen apply --yes --prune")
	f.web4.runAndMatch("0", asClient+curl, "403 Forbidden")
	f.web4.runAndMatch("2", asClient+psqlCert, "certificate authentication failed")
}
