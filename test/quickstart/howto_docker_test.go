// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"context"
	"fmt"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

// storeImageScript builds the guide's image from the host's nginx, so the test needs no registry.
const storeImageScript = `set -e
mkdir -p store/{etc/nginx,var/log/nginx,var/lib/nginx,run}
cp --parents --dereference /usr/sbin/nginx $(ldd /usr/sbin/nginx | grep -o '/[^ ]*') /etc/passwd /etc/group store
echo 'events {} http { server { listen 8443 ssl; ssl_certificate /certs/store.crt; ssl_certificate_key /certs/store.key; } }' >store/etc/nginx/nginx.conf
tar -C store -c . | docker import --change 'CMD ["nginx", "-g", "daemon off;"]' - store`

// TestServiceUnderDockerEngine follows the guide to containers, and then renews the certificate in each
// way that reaches the container differently.
func TestServiceUnderDockerEngine(t *testing.T) {
	const (
		startedAt = "docker inspect --format '{{.State.StartedAt}}' store"
		// A changed lifetime makes the daemon renew at once.
		setLifetime = `sed -i -e '/^ttl/d' -e '/^\[\[certificate\]\]/a ttl = "%s"' /etc/omen-agent/agent.toml`
	)
	f := startSite(t)
	web4 := f.startDockerHost(t)
	runPage(t, f.tools.Module, page{path: existingOpenBaoGuide}, f.bao)
	f.bao.mustRun(`printf 'server = "%s"\n[host.web4]\n' "$BAO_ADDR" >fleet.toml`)
	runPage(t, f.tools.Module, page{path: "docs/certificates.md#get-a-certificate-for-a-docker-or-podman-container"}, f.bao, web4)
	wantRenewal := func(renew func()) {
		t.Helper()
		before := f.servedCertificate(t, "web4", "8443", "store.example.test")
		renew()
		web4.waitForSuccess(fmt.Sprintf("! openssl x509 -noout -serial -in /etc/ssl/omen/store/store.crt | grep %X && omen-agent verify", before.SerialNumber))
		if f.servedCertificate(t, "web4", "8443", "store.example.test").Equal(before) {
			t.Fatal("the container still presents the previous certificate")
		}
		f.bao.waitForMessage("omen status", "1 of 1 host is healthy")
	}

	t.Log("the operator and the sandboxed daemon reload the container")
	firstStart := web4.mustRun(startedAt)
	wantRenewal(func() { f.bao.mustRun("omen renew web4") })
	wantRenewal(func() { web4.mustRun(fmt.Sprintf(setLifetime, "20h") + " && systemctl reload omen-agent.service") })
	web4.expect(0, startedAt, "^"+firstStart+"$")

	t.Log("a renewal is due while Docker starts")
	wantRenewal(func() {
		web4.mustRun("systemctl stop omen-agent.service && " + fmt.Sprintf(setLifetime, "21h"))
		must.OK(t, web4.PowerOff())
		must.OK(t, web4.tpm.Reboot())
		must.OK(t, web4.StartBoot())
		wait.ForSuccess(t, time.Minute, func(context.Context) error { return web4.FindLeader() })
	})
	web4.expect(1, "journalctl --boot --unit=omen-agent.service | grep -i 'rolled back'")

	t.Log("a service that cannot reload is restarted")
	secondStart := web4.mustRun(startedAt)
	f.bao.mustRun(`sed -i 's|^service.reload.*|service.reload = ["/usr/bin/docker", "restart", "store"]|' fleet.toml && omen apply --yes`)
	wantRenewal(func() { f.bao.mustRun("omen renew web4") })
	web4.expect(1, startedAt+" | grep -x "+secondStart)
}

// startDockerHost boots web4 with Docker Engine, the image "store" and omen-agent's package.
func (f *pageFleet) startDockerHost(t *testing.T) *debianHost {
	t.Helper()
	h := newHostFromImage(t, f.tools, "debian-containers.tar", "web4")
	h.WriteFile("/etc/systemd/system/network.service", fmt.Sprintf(networkUnit, hostAddress(h.name)))
	h.writePrivateFile("/root/.ssh/authorized_keys", f.sshPublicKey)
	must.OK(t, h.RootFS().Chroot(t.Context(), "sh", "-ec", "systemctl enable network.service; systemctl disable nginx.service"))
	h.boot()
	logOnFailure(h)
	h.startEngine("docker")
	h.mustRun(storeImageScript)
	h.mustRun("dpkg --install packages/omen-agent_*_amd64.deb")
	f.bao.mustRun("ssh-keyscan -t ed25519 web4 store.example.test >>.ssh/known_hosts")
	return h
}
