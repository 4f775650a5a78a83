// SPDX-License-Identifier: Apache-2.0

//go:build long && amd64

package vm_test

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// buildImageScript builds the container image "store" from the local nginx and its libraries, so the
// test needs no registry.
const buildImageScript = `mkdir -p /srv/store/etc/nginx /srv/store/var/log/nginx /srv/store/var/lib/nginx /srv/store/run /srv/store/certs
cp --parents --dereference /usr/sbin/nginx $(ldd /usr/sbin/nginx | grep -o '/[^ ]*') /etc/passwd /etc/group /srv/store
cat >/srv/store/etc/nginx/nginx.conf <<'end'
events {}
http { server { listen 8443 ssl; ssl_certificate /certs/store.crt; ssl_certificate_key /certs/store.key; return 204; } }
end
tar -C /srv/store -c . | podman import --change 'CMD ["nginx", "-g", "daemon off;"]' - store`

// quadlet defines the container as a systemd unit, in Podman's Quadlet format.
const quadlet = `[Container]
ContainerName=store
Image=localhost/store
Network=host
Volume=/etc/ssl/omen/store:/certs:ro
[Service]
ExecReload=/usr/bin/podman kill --signal=HUP store
`

// TestContainerReloadsRenewedCertificate checks both methods that docs/certificates.md
// describes for reloading a program in a container: a reload command, and the container's unit.
// It uses Podman on a host that was set up manually. Package test/quickstart runs the whole guide under Docker.
func TestContainerReloadsRenewedCertificate(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 40*time.Minute)
	t.Cleanup(cancel)
	h := newTestHost(ctx, t, "debian-podman.tar")
	must.OK(h.T, h.Env.Network.Bao.AllowPrograms(ctx, h.Env.Auth.Name, testnet.ProgramRole{Name: "store", DNS: []string{"store." + testnet.Domain}}))
	h.bootAndWait()
	h.MustRun("systemctl", "stop", debian.AgentService, debian.KeylimeAgentService)
	h.MustRun("sh", "-ec", buildImageScript)

	t.Log("reload the container with a command")
	profile := h.guideBlocks("1. Write a profile for the container", "toml")[0]
	profile = strings.TrimPrefix(profile, "[profile.store]\n") // a profile's own file has no such header
	h.writeFile(shopProfileFile, profile)
	h.writeShopConfig("24h")
	h.MustRun("omen-agent", "renew")
	start := h.guideBlocks("3. Start the container", "console")
	h.runSession(start[0])
	first := h.waitForShopCertificate(nil)
	h.runSession(start[1])
	h.writeShopConfig("12h")
	h.MustRun("systemctl", "start", debian.AgentService)
	second := h.waitForShopCertificate(first)

	t.Log("reload the container through its unit")
	h.MustRun("docker", "rm", "--force", "store")
	h.writeFile("/etc/containers/systemd/store.container", quadlet)
	h.writeFile(shopProfileFile, regexp.MustCompile("reload = .*").ReplaceAllString(profile, `unit = "store.service"`))
	h.MustRun("systemctl", "daemon-reload")
	h.MustRun("systemctl", "start", "store.service")
	h.writeShopConfig("24h")
	h.MustRun("systemctl", "reload", debian.AgentService)
	h.waitForShopCertificate(second)
}

const shopProfileFile = "/etc/omen-agent/programs/store.toml"

// guideBlocks returns the code blocks of one language in a section of the guide to containers.
func (h *testHost) guideBlocks(section, language string) (blocks []string) {
	h.T.Helper()
	text := must.Get(mdtest.ReadPage("../../docs/certificates.md#get-a-certificate-for-a-docker-or-podman-container"))(h.T)
	for _, b := range mdtest.ParseBlocks(string(text)) {
		if b.Section == section && b.Lang == language {
			blocks = append(blocks, b.Text)
		}
	}
	if len(blocks) == 0 {
		h.T.Fatalf("the guide has no %s block under %q", language, section)
	}
	return blocks
}

// runSession runs the commands of a console block.
func (h *testHost) runSession(block string) {
	h.T.Helper()
	for _, exchange := range must.Get(mdtest.ParseExchanges(block))(h.T) {
		h.MustRun("sh", "-ec", exchange.Command)
	}
}

// waitForShopCertificate waits until the container serves a certificate that differs from last, and
// returns it.
func (h *testHost) waitForShopCertificate(last *x509.Certificate) (leaf *x509.Certificate) {
	h.T.Helper()
	must.OK(h.T, wait.Poll(h.Context, func(ctx context.Context) (err error) {
		leaf, err = h.Env.Network.ServedCertificate(ctx, shopAddress)
		if err == nil && last != nil && leaf.Equal(last) {
			err = errors.New("the previous certificate is still served")
		}
		return err
	}))
	return leaf
}

// writeShopConfig writes an agent.toml that has only the store certificate. Changing ttl triggers a
// renewal.
func (h *testHost) writeShopConfig(ttl string) {
	h.T.Helper()
	head, _, _ := strings.Cut(h.agentConfig(), "[keylime]")
	h.writeFile(testnet.AgentConfig, fmt.Sprintf("%s[[certificate]]\nname = \"store\"\nprofile = \"store\"\nttl = %q\n", head, ttl))
}

func (h *testHost) writeFile(path, text string) {
	h.T.Helper()
	h.MustRun("sh", "-ec", `mkdir -p "$(dirname "$0")"; printf %s "$1" >"$0"`, path, text)
}
