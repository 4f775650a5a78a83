// SPDX-License-Identifier: Apache-2.0

package scenarios

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"funlab.casa/omen/internal/testutil/testnet"
)

// A Program is one that agent.toml has a word for, as Debian installs it.
type Program struct {
	Word     string
	Address  string // where it serves TLS once it is told to
	Unit     string // in Debian 12
	Start    string // a script that starts it without systemd, and returns
	Stop     string // one that ends it
	Reload   []string
	Add      string // a script that puts lines, its argument, into the program's own configuration
	Refusals bool   // a few are right: while it restarts, or where it reads one of two files before a renewal
}

// pgCtlCluster controls the only PostgreSQL cluster, whose version depends on the Debian release.
const pgCtlCluster = "/usr/bin/pg_ctlcluster --skip-systemctl-redirect $(ls /etc/postgresql) main"

// Programs are all of them.
func Programs() []Program {
	return []Program{
		{
			Word: "nginx", Address: "127.0.0.1:443", Unit: "nginx.service",
			Start: "mkdir -p /var/log/nginx && nginx", Stop: "nginx -s stop", Reload: []string{"/usr/sbin/nginx", "-s", "reload"},
			Add: `printf 'server {\nlisten 443 ssl;\n%s\nlocation / { return 204; }\n}\n' "$1" >/etc/nginx/conf.d/omen.conf`,
		},
		{
			Word: "apache", Address: "127.0.0.1:443", Unit: "apache2.service",
			Start: "mkdir -p /run/lock && apachectl start", Stop: "apachectl stop", Reload: []string{"/usr/sbin/apachectl", "graceful"},
			Add: `a2enmod -q ssl && printf '<VirtualHost *:443>\nSSLEngine on\n%s\n</VirtualHost>\n' "$1" >/etc/apache2/sites-enabled/omen.conf`,
		},
		{
			Word: "haproxy", Address: "127.0.0.1:443", Unit: "haproxy.service",
			Start:  "mkdir -p /run/haproxy && haproxy -W -D -f /etc/haproxy/haproxy.cfg -p /run/haproxy.pid",
			Stop:   "kill $(cat /run/haproxy.pid)",
			Reload: []string{"/bin/sh", "-c", "kill -USR2 $(cat /run/haproxy.pid)"},
			Add:    `printf 'frontend web\n%s\nhttp-request return status 204\n' "$1" >>/etc/haproxy/haproxy.cfg`,
		},
		{
			Word: "postgresql", Address: "postgres://127.0.0.1:5432", Unit: "postgresql@15-main.service",
			Start:  "install -d -o postgres -g postgres /run/postgresql && " + pgCtlCluster + " start",
			Stop:   pgCtlCluster + " stop -- -m fast",
			Reload: []string{"/bin/sh", "-c", pgCtlCluster + " reload"},
			Add:    `printf '%s\n' "$1" >>/etc/postgresql/$(ls /etc/postgresql)/main/postgresql.conf`,
		},
	}
}

// ToAdd are the lines that omen-agent renew says a program's own configuration needs: they
// stand below the row of what is installed and not proven, with nothing before them.
func ToAdd(output string) (string, error) {
	_, rest, found := strings.Cut("\n"+output, "\ninstalled, not proven")
	if !found {
		return "", fmt.Errorf("nothing is in doubt:\n%s", output)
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

// A Crowd connects to a service all the time, with verification, and counts.
type Crowd struct {
	cancel     context.CancelFunc
	clients    sync.WaitGroup
	handshakes atomic.Int64
	firstErr   atomic.Pointer[error] // the first
}

// NewCrowd sends a few clients. They leave the service time for its other work.
func NewCrowd(ctx context.Context, network *testnet.World, address string) *Crowd {
	g := &Crowd{}
	ctx, g.cancel = context.WithCancel(ctx)
	for range 3 {
		g.clients.Go(func() {
			ticker := time.NewTicker(10 * time.Millisecond)
			defer ticker.Stop()
			for ; ctx.Err() == nil; <-ticker.C {
				if _, err := network.Served(ctx, address); err != nil && ctx.Err() == nil {
					g.firstErr.CompareAndSwap(nil, &err)
				}
				g.handshakes.Add(1)
			}
		})
	}
	return g
}

// Leave ends it, and says how often hands were shaken. The error is the first refusal.
func (g *Crowd) Leave() (handshakes int64, err error) {
	g.cancel()
	g.clients.Wait()
	if first := g.firstErr.Load(); first != nil {
		err = *first
	}
	return g.handshakes.Load(), err
}
