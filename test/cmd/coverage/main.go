// SPDX-License-Identifier: Apache-2.0

// Command coverage renews the certificate of a running nginx, and prints the coverage data of that
// one renewal as a tar archive. tools/size.sh runs it with an agent built by "go build -cover".
package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"funlab.casa/omen/internal/testutil/testnet"
)

const certificateConfig = `[[certificate]]
name = "nginx"
profile = "nginx"
[certificate.service]
reload = ["/usr/sbin/nginx", "-s", "reload"]
`

// renewScript collects coverage for the second renewal, because a host's first renewal takes
// different code paths.
const renewScript = `omen-agent renew >&2
cat >/etc/nginx/conf.d/omen.conf <<end
server { listen 443 ssl; ssl_certificate /etc/nginx/omen/nginx.pem; ssl_certificate_key /etc/nginx/omen/nginx.pem; }
end
nginx -s reload
until omen-agent verify >&2; do sleep 1; done
mkdir /run/coverage
GOCOVERDIR=/run/coverage omen-agent renew >&2
tar -C /run/coverage -c .`

func main() {
	testnet.Main(func() int {
		if err := measureCoverage(); err != nil {
			fmt.Fprintln(os.Stderr, "covered:", err)
			return 1
		}
		return 0
	})
}

func measureCoverage() error {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	network, err := testnet.New()
	if err != nil {
		return err
	}
	// Ignore the error, because the kernel kills the sandbox when this process exits.
	defer func() { _ = network.Close() }()
	h, err := network.AddHost(ctx, testnet.Spire, testnet.SpireIP)
	if err != nil {
		return err
	}
	if err := enrol(ctx, network, h); err != nil {
		return err
	}
	archive, err := h.MustRun(ctx, "sh", "-ec", "mkdir -p /var/log/nginx; nginx\n"+renewScript)
	fmt.Print(archive.Stdout)
	return err
}

// enrol starts OpenBao on h, enrols h, and allows it to request a certificate for nginx.
func enrol(ctx context.Context, network *testnet.Network, h *testnet.Host) error {
	if err := network.StartOpenBao(ctx, h, testnet.DefaultHostNames()); err != nil {
		return err
	}
	if err := h.WriteAgentConfig(nil); err != nil {
		return err
	}
	head, _, _ := strings.Cut(h.AgentTOML(nil), "[keylime]")
	if err := h.WriteFile(testnet.AgentConfig, []byte(head+certificateConfig), 0o644); err != nil {
		return err
	}
	id, err := h.ReadIdentity(ctx)
	if err != nil {
		return err
	}
	if err := network.Bao.Enrol(ctx, h.Name, id); err != nil {
		return err
	}
	return network.Bao.AllowPrograms(ctx, h.Name, testnet.ProgramRole{Name: "nginx", DNS: []string{"www." + testnet.Domain}})
}
