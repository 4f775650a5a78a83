// SPDX-License-Identifier: Apache-2.0

package randomedits

import (
	"fmt"
)

const agentConfig = "/etc/omen-agent/agent.toml"

// ports maps the host's services, which are instances of nginx, to their ports.
func ports() map[string]int { return map[string]int{"shop": 8441, "blog": 8442} }

const nginxConfig = `daemon off;
pid /run/%[1]s.pid;
error_log /run/%[1]s.log notice;
events {}
http {
  access_log off;
  client_body_temp_path /run/%[1]s.tmp;
  proxy_temp_path /run/%[1]s.tmp;
  fastcgi_temp_path /run/%[1]s.tmp;
  uwsgi_temp_path /run/%[1]s.tmp;
  scgi_temp_path /run/%[1]s.tmp;
  server {
    listen 127.0.0.1:%[2]d ssl;
    ssl_certificate /etc/ssl/%[1]s/tls.pem;
    ssl_certificate_key /etc/ssl/%[1]s/tls.pem;
  }
}`

const hookScript = `#!/bin/sh
[ "$1" != fail ] || exit 1
if [ "$1" = kill ] && rm /run/kill-join; then
  kill -KILL $(grep -lsaP '^omen-agent\x00join' /proc/[0-9]*/cmdline | cut -d/ -f3)
fi
kill -HUP "$(cat /run/shop.pid)"`

func (r *run) installServices() {
	r.write(r.Host, "/etc/shop-hook", hookScript)
	r.must(r.Host, "chmod 0755 /etc/shop-hook")
	for service, port := range ports() {
		r.write(r.Host, "/etc/"+service+".conf", fmt.Sprintf(nginxConfig, service, port))
		if r.HasSystemd {
			r.write(r.Host, "/etc/systemd/system/"+service+".service", "[Unit]\nStartLimitIntervalSec=0\n[Service]\nExecStart=/usr/sbin/nginx -c /etc/"+service+".conf")
		}
	}
}

// describeServices returns each service's certificate, and how often the service has loaded its files.
func (r *run) describeServices() map[string]string {
	services := map[string]string{}
	for service := range ports() {
		services[service] = r.must(r.Host, fmt.Sprintf("cksum /etc/ssl/%[1]s/tls.pem; grep -c 'start worker processes' /run/%[1]s.log; true", service))
	}
	return services
}

// describeHost returns the content, owner and mode of Omen's files, and the recorded failure.
func (r *run) describeHost() string {
	return r.must(r.Host, `find -L /etc/omen-agent /etc/ssl/omen /etc/ssl/shop /etc/ssl/blog -type f -printf '%p %u %g %m\n' -exec cksum {} + 2>/dev/null | sort
grep -s -A3 '"failure"' /var/lib/omen-agent/state/status.json; true`)
}
