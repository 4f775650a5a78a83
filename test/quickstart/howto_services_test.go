// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"crypto/tls"
	"crypto/x509"
	"net"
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

// shopServer is a service that has no built-in profile. Like Grafana, it serves plain HTTP until
// its configuration names a certificate, and it reads the certificate only when it starts.
const shopServer = `import configparser, http.server, ssl
config = configparser.ConfigParser()
config.read("/etc/shop.conf")
server = http.server.HTTPServer(("", 8443), http.server.BaseHTTPRequestHandler)
if config["server"]["protocol"] == "https":
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(config["server"]["cert_file"], config["server"]["cert_key"])
    server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
`

const shopServerUnit = `[Service]
User=shop
ExecStart=/usr/bin/python3 /usr/local/lib/shop.py
`

// TestServiceGuides follows the guides that add services, secrets and tokens to a fleet. The
// subtests share the fleet, and run in order.
func TestServiceGuides(t *testing.T) {
	f := startFleet(t)
	web5 := f.startPostgreSQLHost(t, "web5")
	f.web3.WriteFile("/usr/local/lib/shop.py", shopServer)
	f.web3.WriteFile("/etc/shop.conf", "[server]\nprotocol = http\n")
	f.web3.WriteFile("/etc/systemd/system/shop.service", shopServerUnit)
	f.web3.mustRun("useradd --system shop && systemctl daemon-reload && systemctl start shop.service")

	t.Run("custom service", func(t *testing.T) { f.followCustomServiceGuide(t, web5) })
	t.Run("secrets", f.followSecretsGuide)
	t.Run("bao agent", f.followBaoAgentGuide)
	t.Run("SPIFFE", f.followSPIFFEGuide)
	t.Run("certificate lifetime", f.followLifetimeGuide)
	t.Run("device", f.followDeviceGuide)
	t.Run("deploy hook", f.followDeployHookGuide)
	t.Run("staging", f.followStagingGuide)
}

// startPostgreSQLHost boots a host that runs PostgreSQL and accepts SSH logins from bao. The image
// with PostgreSQL has neither an SSH server nor apt, so it gets those files from the web image.
func (f *pageFleet) startPostgreSQLHost(t *testing.T, name string) *debianHost {
	t.Helper()
	h := newHostFromImage(t, f.tools, "debian-services.tar", name)
	webImage := filepath.Join(f.tools.Module, ".cache/debian-web.tar")
	tar := exec.CommandContext(t.Context(), "tar", "--numeric-owner", "--skip-old-files", "-xpf", webImage, "-C", h.RootDir())
	if output, err := tar.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	must.OK(t, h.RootFS().Chroot(t.Context(), "sh", "-ec", "ldconfig; useradd --system sshd; systemctl disable nginx apache2 haproxy mosquitto"))
	h.writePrivateFile("/root/.ssh/authorized_keys", f.sshPublicKey)
	h.boot()
	f.bao.mustRun("ssh-keyscan -t ed25519 " + name + " >>.ssh/known_hosts")
	return h
}

// servedCertificate returns the certificate that a host presents on a port. The certificate must be
// valid for dnsName, and chain to the fleet's root.
func (f *pageFleet) servedCertificate(t *testing.T, host, port, dnsName string) *x509.Certificate {
	t.Helper()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(f.bao.forTest(t).mustRun("omen ca --pem")))
	dialer := &tls.Dialer{Config: &tls.Config{RootCAs: roots, ServerName: dnsName, MinVersion: tls.VersionTLS12}}
	conn := must.Get(dialer.DialContext(t.Context(), "tcp", net.JoinHostPort(hostAddress(host), port)))(t)
	defer conn.Close()
	tlsConn, ok := conn.(*tls.Conn)
	if !ok {
		t.Fatalf("the connection is a %T", conn)
	}
	return tlsConn.ConnectionState().PeerCertificates[0]
}

// followCustomServiceGuide checks that both services of the guide pick up a renewed certificate.
func (f *pageFleet) followCustomServiceGuide(t *testing.T, database *debianHost) {
	f.run(t, page{path: "docs/certificates.md#get-a-certificate-for-postgresql-grafana-or-any-other-service"}, database)

	before := f.servedCertificate(t, "web3", "8443", "shop.example.test")
	f.web3.forTest(t).mustRun("omen-agent renew --certificate shop")
	if f.servedCertificate(t, "web3", "8443", "shop.example.test").Equal(before) {
		t.Error("shop still presents the previous certificate")
	}
	database.forTest(t).mustRun(`omen-agent renew && diff <(openssl x509 -in /etc/ssl/postgresql/postgresql.crt) \
<(openssl s_client -starttls postgres -connect 127.0.0.1:5432 </dev/null | openssl x509)`)
}

// followSecretsGuide checks that a new value reaches the host and restarts its service, and that
// the last section removes the secret.
func (f *pageFleet) followSecretsGuide(t *testing.T) {
	const (
		path      = "docs/secrets.md#deliver-secrets-to-hosts-as-files"
		secretDir = "/run/omen-agent/secrets/shop"
		shopPID   = "systemctl show --property=MainPID shop.service"
	)
	bao := f.bao.forTest(t)
	web3 := f.web3.forTest(t)
	f.run(t, page{path: path, sections: []string{"1. Store the secret", "2. Give the host access", "3. Connect the service"}})
	before := web3.mustRun(shopPID)

	web3.runAndMatch("0", "wc -c <"+secretDir+"/password", "^32$") // without a newline

	bao.WriteFile("/root/.env", "DB_USER=shop\nDB_PASSWORD=example\n")
	sections := []string{"Pass a secret as an environment variable", "Change a value", "Store a binary file"}
	f.run(t, page{path: path, sections: sections, values: map[string]string{"PASSWORD": "typed"}})
	web3.mustRun("printf typed | cmp - " + secretDir + "/password")
	web3.runAndMatch("0", "systemd-run --pipe --property=EnvironmentFile="+secretDir+"/env env", "^DB_USER=shop$", "^DB_PASSWORD=example$")
	if web3.mustRun(shopPID) == before {
		t.Error("the service was not restarted")
	}

	bao.mustRun("bao kv metadata put -delete-version-after=20s kv/hosts/web3/shop && bao kv patch kv/hosts/web3/shop expiring=yes")
	web3.mustRun("omen-agent secrets && test -e " + secretDir + "/expiring")
	web3.waitForMessage("omen-agent secrets; test -e "+secretDir+"/password || echo the files are gone", "the files are gone")
	web3.waitForMessage("omen-agent status", "secret")
	bao.mustRun("bao kv metadata put -delete-version-after=0s kv/hosts/web3/shop && bao kv put kv/hosts/web3/shop password=again")
	web3.mustRun("omen-agent secrets && test -e " + secretDir + "/password")

	f.run(t, page{path: path, sections: []string{"Remove a secret"}})
	web3.mustRun("! test -e " + secretDir + "/password")
}

// followBaoAgentGuide checks that "bao agent" renders the secret, and that the host can still
// renew its certificates.
func (f *pageFleet) followBaoAgentGuide(t *testing.T) {
	web4 := f.web4.forTest(t)
	program := must.Get(os.ReadFile(must.Get(baotest.FindBao())(t)))(t)
	must.OK(t, os.WriteFile(filepath.Join(web4.RootDir(), "usr/bin/bao"), program, 0o755))
	web4.mustRun("useradd --system --user-group openbao")

	f.run(t, page{path: "docs/secrets.md#give-bao-agent-or-a-script-an-openbao-token"})
	password := f.bao.forTest(t).mustRun("bao kv get -field=password kv/omen-example")
	if web4.mustRun("cat /run/bao-agent/app.conf") != "password="+password {
		t.Error("the rendered file does not have the password")
	}
	web4.mustRun("systemctl stop bao-agent.service && omen-agent renew")
}

// fetchSVIDCommand calls FetchX509SVID with an empty gRPC message, and prints the response with its
// headers. curl never sees the end of the stream, so it stops after five seconds.
const fetchSVIDCommand = `curl --silent --include --max-time 5 --http2-prior-knowledge --unix-socket /run/omen-agent/workload.sock \
--header 'content-type: application/grpc' --header 'workload.spiffe.io: true' \
--data-binary @- http://localhost/SpiffeWorkloadAPI/FetchX509SVID < <(head -c 5 /dev/zero) | grep -a -o -e 'spiffe://example.test/web' -e 'grpc-status: [0-9]*'`

// followSPIFFEGuide checks that only the listed user gets the SVID, and that "omen apply --prune"
// keeps the guide's role and rules.
func (f *pageFleet) followSPIFFEGuide(t *testing.T) {
	f.run(t, page{path: "docs/secrets.md#give-a-workload-a-spiffe-identity"})
	web4 := f.web4.forTest(t)
	web4.runUntil("setpriv --reuid www-data --regid www-data --clear-groups "+fetchSVIDCommand, func(output string, _ bool) bool {
		return strings.Contains(output, "spiffe://example.test/web")
	})
	web4.runAndMatch("0", fetchSVIDCommand, "^grpc-status: 7$") // PermissionDenied

	web4.mustRun("omen-agent report")
	f.bao.forTest(t).mustRun("omen apply --yes --prune --wait 3m && omen plan && omen audit")
	web4.mustRun("omen-agent renew --certificate spiffe")
}

// followLifetimeGuide checks that nginx presents a certificate that lasts ten days.
func (f *pageFleet) followLifetimeGuide(t *testing.T) {
	f.run(t, page{path: "docs/certificates.md#change-the-certificate-lifetime"})
	const want = 10 * 24 * time.Hour
	for _, name := range []string{"web3", "web4"} {
		leaf := f.servedCertificate(t, name, "443", name+".example.test")
		if lifetime := leaf.NotAfter.Sub(leaf.NotBefore).Round(time.Hour); lifetime != want {
			t.Errorf("the certificate of %s lasts %s, want %s", name, lifetime, want)
		}
	}
	// The guide has also set renew_after, which omen must not take for drift.
	f.bao.forTest(t).mustRun("omen plan && omen apply --yes")
	f.bao.forTest(t).runAndMatch("0", "bao read -field=renew_after auth/tpm/role/omen", "^14400$")
	f.web3.forTest(t).runAndMatch("0", "omen-agent status --json", `"renew_by": *"2`)
	f.bao.forTest(t).mustRun("bao write auth/tpm/role/omen renew_after=0 && omen renew web3")
}

// followDeployHookGuide checks that the guide's script runs after the new certificate is installed,
// that a failing script undoes a renewal only if the service lacks the certificate, and that omen-agent
// starts a service that the script has stopped.
func (f *pageFleet) followDeployHookGuide(t *testing.T) {
	f.run(t, page{path: "docs/certificates.md#run-a-script-after-each-renewal-deploy-hook"})

	web3 := f.web3.forTest(t)
	const lastRecord = "tail -n 1 /var/log/renewals.log"
	web3.runUntil(lastRecord, func(output string, _ bool) bool { return strings.TrimSpace(output) == web3.installedCertificate() })
	first := web3.installedCertificate()
	web3.mustRun("echo 'exit 1' >>/usr/local/bin/after-renewal")
	web3.waitForMessage("omen-agent renew --certificate nginx", "the reload has failed")
	web3.waitForMessage("omen-agent status", "after-renewal")
	before := web3.installedCertificate()
	if before == first {
		t.Error("a script that fails after its reload has undone the renewal")
	}

	web3.mustRun("sed -i 's/systemctl reload/: &/' /usr/local/bin/after-renewal")
	web3.waitForMessage("omen-agent renew --certificate nginx", "rolled back")
	if got := web3.installedCertificate(); got != before {
		t.Errorf("after a failing script: got %s, want %s", got, before)
	}

	web3.mustRun("sed -i 's/: systemctl reload/systemctl stop/' /usr/local/bin/after-renewal")
	web3.waitForMessage("omen-agent renew --certificate nginx", "rolled back to the previous certificates")
	wantServed(t, f.bao.forTest(t).mustRun("omen ca --pem"), "web3", "web3.example.test")
}

// followDeviceGuide lets web4 stand in for the device, and checks that each renewal reaches it.
func (f *pageFleet) followDeviceGuide(t *testing.T) {
	web3 := f.web3.forTest(t)
	web4 := f.web4.forTest(t)
	web3.writePrivateFile("/root/.ssh/id_ed25519", f.bao.forTest(t).mustRun("cat .ssh/id_ed25519")+"\n")
	web3.mustRun("echo " + hostAddress("web4") + " nas.example.test >>/etc/hosts && ssh-keyscan -t ed25519 nas.example.test >>.ssh/known_hosts")
	f.run(t, page{path: "docs/certificates.md#copy-a-certificate-to-a-router-a-nas-or-proxmox-ve"})

	const checksums = " && sha256sum nas.crt nas.key"
	for range 2 {
		if got, want := web4.mustRun("cd /etc/ssl/private"+checksums), web3.mustRun("cd /etc/ssl/omen/nas"+checksums); got != want {
			t.Errorf("the device has\n%s\nwant\n%s", got, want)
		}
		web3.mustRun("omen-agent renew --certificate nas")
	}
	web4.runAndMatch("0", "stat --format=%a /etc/ssl/private/nas.key", "^600$")
	web3.mustRun("omen-agent status")
}

// followStagingGuide checks that two fleets on one OpenBao have separate roots and hosts.
func (f *pageFleet) followStagingGuide(t *testing.T) {
	runtime.LockOSThread() // the new container is killed when this thread exits
	f.run(t, page{path: "docs/production.md#separate-staging-from-production"})
	f.startHost(t, "web6").WriteFile("/etc/nginx/conf.d/site.conf", nginxSiteConfig)
	bao := f.bao.forTest(t)
	bao.WriteFile("/root/staging.toml", "server = 'https://bao.example.test:8200'\n[host.web6]\nnginx = 'web6.staging.example.test'\n")
	const inStaging = "BAO_NAMESPACE=staging "
	bao.mustRun(inStaging + "omen apply --yes --file staging.toml --package omen-agent_*_amd64.deb")
	root := bao.mustRun(inStaging + "omen ca --pem")
	wantServed(t, root, "web6", "web6.staging.example.test")
	if root == bao.mustRun("omen ca --pem") || strings.Contains(bao.mustRun("omen hosts"), "web6") {
		t.Error("the fleets share their root or a host")
	}
	f.web4.forTest(t).mustRun("omen-agent renew --certificate nginx")
}
