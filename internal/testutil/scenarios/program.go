// SPDX-License-Identifier: Apache-2.0

package scenarios

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"funlab.casa/omen/internal/testutil/testnet"
)

// A Program describes how to control a server, such as nginx, that is installed from its Debian
// package and has a built-in profile.
type Program struct {
	Profile   string
	Address   string // address at which the server serves TLS once configured
	Unit      string // systemd unit in Debian 12
	Start     string // script that starts the server in the background, without systemd
	Stop      string // script that stops the server
	Reload    []string
	AddConfig string // script that adds the lines in $1 to the server's configuration
	// MayFailHandshakes is true if a few failed handshakes during a renewal are expected. They
	// happen while a program restarts, or if it reads its certificate and key from different
	// generations.
	MayFailHandshakes bool
	// MayResetConnections is true if a reload can reset connections that the server has not accepted yet.
	MayResetConnections bool
}

// expectsFailure reports whether a renewal may cause a handshake to fail with err.
func (p Program) expectsFailure(err error) bool {
	return p.MayFailHandshakes || (p.MayResetConnections && errors.Is(err, syscall.ECONNRESET))
}

// pgCtlCluster controls the only PostgreSQL cluster, whose version depends on the Debian release.
const pgCtlCluster = "/usr/bin/pg_ctlcluster --skip-systemctl-redirect $(ls /etc/postgresql) main"

// Programs returns the servers that the tests run with their built-in profiles.
func Programs() []Program {
	return []Program{
		{
			Profile: "nginx", Address: "127.0.0.1:443", Unit: "nginx.service",
			Start: "mkdir -p /var/log/nginx && nginx", Stop: "nginx -s stop", Reload: []string{"/usr/sbin/nginx", "-s", "reload"},
			AddConfig: `printf 'server {\nlisten 443 ssl;\n%s\nlocation / { return 204; }\n}\n' "$1" >/etc/nginx/conf.d/omen.conf`,
		},
		{
			Profile: "apache", Address: "127.0.0.1:443", Unit: "apache2.service",
			Start: "mkdir -p /run/lock && apachectl start", Stop: "apachectl stop", Reload: []string{"/usr/sbin/apachectl", "graceful"},
			AddConfig: `a2enmod -q ssl && printf '<VirtualHost *:443>\nSSLEngine on\n%s\n</VirtualHost>\n' "$1" >/etc/apache2/sites-enabled/omen.conf`,
		},
		{
			Profile: "haproxy", Address: "127.0.0.1:443", Unit: "haproxy.service",
			Start:     "mkdir -p /run/haproxy && haproxy -W -D -f /etc/haproxy/haproxy.cfg -p /run/haproxy.pid",
			Stop:      "kill $(cat /run/haproxy.pid)",
			Reload:    []string{"/bin/sh", "-c", "kill -USR2 $(cat /run/haproxy.pid)"},
			AddConfig: `printf 'frontend web\n%s\nhttp-request return status 204\n' "$1" >>/etc/haproxy/haproxy.cfg`,
		},
		{
			Profile: "postgresql", Address: "postgres://127.0.0.1:5432", Unit: "postgresql@15-main.service",
			Start:     "install -d -o postgres -g postgres /run/postgresql && " + pgCtlCluster + " start",
			Stop:      pgCtlCluster + " stop -- -m fast",
			Reload:    []string{"/bin/sh", "-c", pgCtlCluster + " reload"},
			AddConfig: `printf '%s\n' "$1" >>/etc/postgresql/$(ls /etc/postgresql)/main/postgresql.conf`,
		},
	}
}

// ParseSuggestedConfig returns the configuration lines that "omen-agent renew" suggests for a
// program. In output, these are the indented lines below the row "installed, not verified".
func ParseSuggestedConfig(output string) (string, error) {
	_, rest, found := strings.Cut("\n"+output, "\ninstalled, not verified")
	if !found {
		return "", fmt.Errorf("the output has no unverified certificate:\n%s", output)
	}
	var lines []string
	for _, line := range strings.Split(rest, "\n")[1:] {
		if !strings.HasPrefix(line, " ") {
			break
		}
		lines = append(lines, strings.TrimSpace(line))
	}
	if len(lines) == 0 {
		return "", fmt.Errorf("no line to add:\n%s", output)
	}
	return strings.Join(lines, "\n"), nil
}

// ExampleConfig returns the lines of a profile's complete example, for a program that has no TLS yet.
func ExampleConfig(ctx context.Context, h *testnet.Host, profile string) (string, error) {
	result, err := h.RunAgent(ctx, "--output", "json", "profiles", profile)
	if err != nil {
		return "", err
	}
	var profiles [1]struct{ Add string }
	if err := json.Unmarshal([]byte(result.Stdout), &profiles); err != nil {
		return "", fmt.Errorf("%w: %s", err, result.Stderr)
	}
	_, lines, _ := strings.Cut(profiles[0].Add, "\n")
	return lines, nil
}

// A LoadGenerator continuously makes verified TLS connections to a service, and counts them.
type LoadGenerator struct {
	cancel     context.CancelFunc
	clients    sync.WaitGroup
	handshakes atomic.Int64
	firstErr   atomic.Pointer[error] // first unexpected failure of a handshake
}

// StartLoadGenerator starts three clients that connect to the program. Each makes at most one
// connection every 10 ms, so that the service has time for other work.
func StartLoadGenerator(ctx context.Context, network *testnet.Network, p Program) *LoadGenerator {
	g := &LoadGenerator{}
	ctx, g.cancel = context.WithCancel(ctx)
	for range 3 {
		g.clients.Go(func() {
			ticker := time.NewTicker(10 * time.Millisecond)
			defer ticker.Stop()
			for ; ctx.Err() == nil; <-ticker.C {
				if _, err := network.ServedCertificate(ctx, p.Address); err != nil && ctx.Err() == nil && !p.expectsFailure(err) {
					g.firstErr.CompareAndSwap(nil, &err)
				}
				g.handshakes.Add(1)
			}
		})
	}
	return g
}

// Stop stops the clients. It returns the number of attempted handshakes and the first handshake
// error that the program is not expected to cause.
func (g *LoadGenerator) Stop() (handshakes int64, err error) {
	g.cancel()
	g.clients.Wait()
	if first := g.firstErr.Load(); first != nil {
		err = *first
	}
	return g.handshakes.Load(), err
}
