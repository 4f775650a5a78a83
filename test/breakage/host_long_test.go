// SPDX-License-Identifier: Apache-2.0

//go:build long

package breakage

import (
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

func TestLifetimeDriftIsReported(t *testing.T) {
	e := newTestEnv(t)
	e.mustRun(`echo 'ttl = "7d"' >>fleet.toml`)
	e.expect("omen status", 10, "does not have the ttl 168h")
	e.expect("omen apply --no-ssh", 0, "is valid for 24h instead of 168h", "omen-agent renew")
	e.expect("omen status", 10, "The certificate for nginx is valid for 24h")
	e.mustRunOnWeb("omen-agent renew")
	e.expect("omen status", 0)

	// Recreate the PKI role as omen v0.2 wrote it, without the TTL marker. "omen plan" does not
	// count the missing marker as drift, but "omen apply" adds it.
	e.mustRun("bao patch pki_int/roles/web.nginx " + pkirole.TTLMarker + "=false")
	e.expect("omen plan", 0, "makes a ttl above 24h take effect for web")
	e.mustRunOnWeb("omen-agent renew")
	e.expect("omen status", 10, "The certificate for nginx is valid for 24h")
	e.mustRun("omen apply")
	e.expect("omen status", 0)

	// Over SSH, "omen apply" makes the host renew immediately.
	e.mustRun("sed -i s/7d/30d/ fleet.toml && omen apply")
	e.mustRunOnWeb("openssl x509 -in /etc/nginx/omen/nginx.pem -checkend $((29 * 86400))")
	e.expect("omen status", 0)
}

func TestManualHostIsReportedUnchecked(t *testing.T) {
	e := newTestEnv(t)
	e.mustRunOnWeb("cd /etc/omen-agent && mv joined own && sed -i s,/joined/,/own/, agent.toml && omen-agent renew")
	e.expect("omen status", 10, "was set up by hand", "Run on the host: omen-agent doctor", "0 of 1 host is healthy")
	e.expect("omen hosts --problems", 0)
	e.mustRunOnWeb("omen-agent doctor --check openbao-reachable")
}

// wantOnWeb runs a command on the host, and checks whether it succeeds and what it prints.
func (e *testEnv) wantOnWeb(command string, succeeds bool, text string) string {
	e.t.Helper()
	result := e.runOnWeb(command)
	output := strings.Join(strings.Fields(result.Stdout+result.Stderr), " ")
	if (result.Code == 0) != succeeds || !strings.Contains(output, text) {
		e.t.Fatalf("%s: exit code %d, want the text %q:\n%s", command, result.Code, text, output)
	}
	return output
}

// TestHostFaultsReachEveryView checks that doctor, the host's status and the fleet's status agree.
func TestHostFaultsReachEveryView(t *testing.T) {
	e := newTestEnv(t)
	e.mustRunOnWeb(`cp /bin/sh /etc/nginx/hook && sed -i 's|"/bin/sh"|"/etc/nginx/hook"|' /etc/omen-agent/agent.toml && cp /etc/nginx/test.conf /etc/nginx/good.conf`)
	const reloadNginx = " && nginx -c /etc/nginx/test.conf -s reload"
	for _, tc := range []struct{ inject, undo, text string }{
		{"chmod o+r /etc/nginx/omen/nginx.pem", "true", "nginx.pem"},
		{"chmod -x /etc/nginx/hook", "chmod +x /etc/nginx/hook", "not executable"},
		{`cd /etc/nginx && openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout old.key -out old.crt -subj /CN=old &&
			sed -i '$i server { listen 443 ssl; server_name www.example.test; ssl_certificate old.crt; ssl_certificate_key old.key; }' test.conf` + reloadNginx,
			"cp /etc/nginx/good.conf /etc/nginx/test.conf" + reloadNginx, "for www.example.test, but now presents another"},
	} {
		e.mustRunOnWeb(tc.inject)
		wait.For(t, time.Minute, tc.text, func() bool { return strings.Contains(e.runOnWeb("omen-agent status --json").Stdout, tc.text) })
		e.wantOnWeb("omen-agent doctor; true", true, tc.text)
		e.mustRunOnWeb("omen-agent report")
		e.expect("omen status", 10, "Run on the host: omen-agent status")
		e.wantHostViewAgrees(e.status())
		e.mustRunOnWeb(tc.undo)
		e.wantRenewal()
	}
}

func TestKeysUnsealDespiteInvalidConfiguration(t *testing.T) {
	e := newTestEnv(t)
	const unseal = `rm "$(realpath /etc/nginx/omen/nginx.pem)" && omen-agent unseal && test -s /etc/nginx/omen/nginx.pem`
	e.mustRunOnWeb("echo '[metrics' >>/etc/omen-agent/agent.toml")
	e.wantOnWeb("sleep 60 & omen-agent reload $!", false, "agent.toml:")
	e.wantOnWeb(unseal, true, "using the last valid one")
	e.mustRunOnWeb("rm /etc/omen-agent/joined/*.pem")
	e.wantOnWeb(unseal, true, "unsealing the keys anyway")
}

func TestRevokedCertificateIsReplacedAtCheckIn(t *testing.T) {
	e := newTestEnv(t)
	e.mustRun("omen quarantine --revoke web && omen enable web --no-ssh")
	e.expect("omen status", 10, "The installed certificate for nginx is revoked")
	e.mustRunOnWeb("touch /run/daemon.log; omen-agent run >/run/daemon.log 2>&1 &")
	wait.For(t, waitTimeout, "the renewal", func() bool {
		return strings.Contains(string(must.Get(e.web.ReadFile("/run/daemon.log"))(t)), "msg=renewed")
	})
	e.wantOnWeb("cat /run/daemon.log", true, "the certificate was revoked")
	e.waitUntilHealthy()
	e.mustRunOnWeb("! grep 'the CAs have changed' /run/daemon.log")
}

func TestRenewalWaitsForInstallLock(t *testing.T) {
	e := newTestEnv(t)
	e.mustRunOnWeb(`exec 9</var/lib/omen-agent/install.lock && flock 9 && { sleep 5 & } && exec 9<&- && omen-agent renew`)
}

func TestMistakesAreNamed(t *testing.T) {
	e := newTestEnv(t)
	e.mustRunOnWeb(`sed -i '/^name = "app"/a [secret.service]\nreload = ["/usr/bin/test", "-e", "/run/omen-agent/secrets/app/password"]' /etc/omen-agent/agent.toml`)
	e.mustRun("bao kv put kv/shared/app user=other")
	e.wantOnWeb("omen-agent secrets", false, "no longer has password")
	e.wantOnWeb("omen-agent secrets", false, "Restore an earlier value")
	e.mustRunOnWeb(`sed -i '/^profile = "nginx"/a files.folder = "/etc/nginx/moved"' /etc/omen-agent/agent.toml`)
	e.wantOnWeb("omen-agent config check", true, "cannot be changed")
}
