// SPDX-License-Identifier: Apache-2.0

//go:build long && amd64

package vm_test

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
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

// image makes the image shop of an nginx with its libraries: no registry is asked.
const image = `mkdir -p /srv/shop/etc /srv/shop/var/log/nginx /srv/shop/var/lib/nginx /srv/shop/run /srv/shop/certs
cp --parents --dereference /usr/sbin/nginx $(ldd /usr/sbin/nginx | grep -o '/[^ ]*') /etc/passwd /etc/group /srv/shop
cat >/srv/shop/etc/nginx.conf <<'end'
events {}
http { server { listen 8443 ssl; ssl_certificate /certs/shop.crt; ssl_certificate_key /certs/shop.key; return 204; } }
end
tar -C /srv/shop -c . | podman import - shop`

// quadlet is a container as a unit of systemd's.
const quadlet = `[Container]
ContainerName=shop
Image=localhost/shop
Exec=` + serve + `
Network=host
Volume=/etc/ssl/omen/shop:/certs:ro
[Service]
ExecReload=/usr/bin/podman kill --signal=HUP shop
`

const serve = `nginx -c /etc/nginx.conf -g "daemon off;"`

// TestContainer: a program in a container gets new certificates as docs/configuration.md has
// it: by a command, and by its unit.
func TestContainer(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 40*time.Minute)
	t.Cleanup(cancel)
	m := newMachine(ctx, t, "debian-podman.tar")
	must.OK(m.T, m.Story.World.Bao.AllowPrograms(ctx, m.Story.Auth.Name, testnet.ProgramRole{Name: "shop", DNS: []string{"shop." + testnet.Domain}}))
	m.bootAll()
	m.MustRun("systemctl", "stop", debian.AgentService, debian.KeylimeAgent)
	m.MustRun("sh", "-ec", image)

	t.Log("a command tells it")
	data := m.example()
	m.writeFile(shopFile, data)
	m.shopFor("24h")
	m.MustRun("omen-agent", "renew")
	m.MustRun("sh", "-ec", "docker run --detach --name shop --network host --volume /etc/ssl/omen/shop:/certs:ro localhost/shop "+serve)
	first := m.awaitShop(nil)
	m.shopFor("12h")
	m.MustRun("systemctl", "start", debian.AgentService)
	second := m.awaitShop(first)

	t.Log("its unit tells it")
	m.MustRun("docker", "rm", "--force", "shop")
	m.writeFile("/etc/containers/systemd/shop.container", quadlet)
	m.writeFile(shopFile, regexp.MustCompile("reload = .*").ReplaceAllString(data, `unit = "shop.service"`))
	m.MustRun("systemctl", "daemon-reload")
	m.MustRun("systemctl", "start", "shop.service")
	m.shopFor("24h")
	m.MustRun("systemctl", "reload", debian.AgentService)
	m.awaitShop(second)
}

const shopFile = "/etc/omen-agent/programs/shop.toml"

// example is the data file that the documentation has for a container.
func (m *machine) example() string {
	m.T.Helper()
	text, err := os.ReadFile("../../docs/configuration.md")
	must.OK(m.T, err)
	for _, b := range mdtest.Blocks(string(text)) {
		if b.Section == "Containers" && b.Lang == "toml" {
			return b.Text
		}
	}
	m.T.Fatal("the documentation has no example of a container")
	return ""
}

// awaitShop waits until the container serves another certificate than the last one.
func (m *machine) awaitShop(last *x509.Certificate) (leaf *x509.Certificate) {
	m.T.Helper()
	must.OK(m.T, wait.Poll(m.Context, func(ctx context.Context) (err error) {
		if leaf, err = m.Story.World.Served(ctx, shop); err == nil && last != nil && leaf.Equal(last) {
			err = errors.New("the certificate of before is served")
		}
		return err
	}))
	return leaf
}

// shopFor writes an agent.toml with the shop alone, whose certificates are valid for so long:
// another time has the service renew.
func (m *machine) shopFor(ttl string) {
	m.T.Helper()
	head, _, _ := strings.Cut(m.configuration(), "[keylime]")
	m.writeFile(testnet.AgentConfig, fmt.Sprintf("%s[[certificate]]\nname = \"shop\"\nprofile = \"shop\"\nttl = %q\n", head, ttl))
}

func (m *machine) writeFile(path, text string) {
	m.T.Helper()
	m.MustRun("sh", "-ec", `mkdir -p "$(dirname "$0")"; printf %s "$1" >"$0"`, path, text)
}
