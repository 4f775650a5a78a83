// SPDX-License-Identifier: Apache-2.0

package randomedits

import (
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/internal/testutil/wait"
)

// A server is an instance of nginx.
type server struct {
	host            *host
	name            string
	sites           []site
	hasOtherDefault bool // whether unknown names get otherCertificate
	hasWrongFiles   bool // whether the sites get otherCertificate too
	hasTypo         bool
	isStopped       bool // whether the test has stopped it
}

func (s *server) String() string { return s.name + " on " + s.host.Name }

// A site is a server block that uses Omen's files.
type site struct {
	server      *server
	name        string
	certificate string
}

func (s site) String() string { return fmt.Sprintf("%s (%s)", s.name, s.server) }

func serverOf(certificate string) string {
	if certificate == apps {
		return nginx
	}
	return certificate
}

func portOf(server string) int {
	return map[string]int{nginx: 443, shop: 8441, blog: 8442, store: 8442}[server]
}

func (s *server) configPath() string {
	if s.name == nginx {
		return "/etc/nginx/nginx.conf"
	}
	return "/etc/" + s.name + ".conf"
}

const otherCertificate = "/etc/other.pem"

const serverConfig = `pid /run/%[1]s.pid;
error_log /run/%[1]s.log notice;
events {}
http {
  access_log off;
  server_names_hash_bucket_size 128;
  client_body_temp_path /run/%[1]s.tmp;
  proxy_temp_path /run/%[1]s.tmp;
  fastcgi_temp_path /run/%[1]s.tmp;
  uwsgi_temp_path /run/%[1]s.tmp;
  scgi_temp_path /run/%[1]s.tmp;
%[2]s}
`

const siteConfig = "  server { listen 127.0.0.1:%d ssl; server_name %s; ssl_certificate %[3]s; ssl_certificate_key %[3]s; }\n"

const serverUnit = `[Service]
ExecStart=/usr/sbin/nginx -c %[1]s
ExecReload=/usr/sbin/nginx -c %[1]s -s reload
[Install]
WantedBy=multi-user.target`

// installServer adds a server with the sites of a file, and does not start it.
func (r *run) installServer(h *host, name string, f file) *server {
	s := &server{host: h, name: name, hasOtherDefault: r.chooses(name + " has a default server with another certificate")}
	s.sites = r.sitesIn(f, s)
	h.servers = append(h.servers, s)
	r.writeConfig(s)
	if !r.HasSystemd {
		return s
	}
	unit := "/etc/systemd/system/" + name + ".service"
	if name != nginx {
		r.write(h.Shell, unit, fmt.Sprintf(serverUnit, s.configPath()))
	}
	r.must(h.Shell, "mkdir -p "+unit+".d")
	r.write(h.Shell, unit+".d/test.conf", "[Unit]\nStartLimitIntervalSec=0\n[Service]\nTimeoutStartSec=20")
	r.must(h.Shell, "systemctl enable "+name)
	return s
}

func (r *run) uninstallServer(s *server) {
	r.t.Logf("uninstall %s", s)
	r.must(s.host.Shell, fmt.Sprintf("systemctl reset-failed %[1]s; systemctl disable --now %[1]s && rm /etc/systemd/system/%[1]s.service && systemctl daemon-reload", s.name))
	s.host.servers = slices.DeleteFunc(s.host.servers, func(other *server) bool { return other == s })
}

func (r *run) writeConfig(s *server) {
	var blocks strings.Builder
	if s.hasOtherDefault {
		fmt.Fprintf(&blocks, siteConfig, portOf(s.name), "_", otherCertificate)
	}
	for _, site := range s.sites {
		path := pathOf(site.certificate)
		if s.hasWrongFiles {
			path = otherCertificate
		}
		fmt.Fprintf(&blocks, siteConfig, portOf(s.name), site.name, path)
	}
	text := fmt.Sprintf(serverConfig, s.name, &blocks)
	if s.name != nginx {
		text += "daemon off;\n"
	}
	if s.hasTypo {
		text += "typo;\n"
	}
	r.write(s.host.Shell, s.configPath(), text)
}

func (r *run) setTypo(s *server, hasTypo bool) {
	r.t.Logf("%s has a typo: %t", s, hasTypo)
	s.hasTypo = hasTypo
	r.writeConfig(s)
}

// reconfigure writes a server's configuration, and waits until a running server has loaded it.
func (r *run) reconfigure(s *server) {
	r.t.Logf("configure %v, other default certificate: %t", s.sites, s.hasOtherDefault)
	r.writeConfig(s)
	worker, isRunning := s.host.Shell(fmt.Sprintf(`sed -n 's/.*start worker process //p' /run/%[1]s.log | tail -n 1; kill -HUP "$(cat /run/%[1]s.pid)"`, s.name))
	if isRunning {
		r.waitFor(s.host, "! test -e /proc/"+worker)
	}
}

func (r *run) stop(s *server) {
	r.t.Logf("stop %s", s)
	r.must(s.host.Shell, "systemctl stop "+s.name)
	s.isStopped = true
}

func (r *run) start(s *server) {
	r.t.Logf("start %s", s)
	r.must(s.host.Shell, "systemctl start "+s.name)
	r.waitFor(s.host, handshake(s.sites[0]))
	s.isStopped = false
}

func (r *run) waitFor(h *host, condition string) {
	wait.For(r.t, wait.StartTimeout, condition+" on "+h.Name, func() bool {
		_, ok := h.Shell(condition)
		return ok
	})
}

func (r *run) servers() []*server {
	var servers []*server
	for _, h := range r.hosts {
		servers = append(servers, h.servers...)
	}
	return servers
}

// sitesIn returns a site for each name that a file gives to a server, and two for each wildcard.
func (r *run) sitesIn(f file, s *server) []site {
	var sites []site
	for _, certificate := range certificates() {
		if serverOf(certificate) != s.name {
			continue
		}
		for _, name := range r.names(f, s.host, certificate) {
			for _, label := range []string{"wiki", "git"} {
				sites = withSites(sites, site{s, strings.Replace(name, "*", label, 1), certificate})
			}
		}
	}
	return sites
}

// withSites appends the added sites whose names are new.
func withSites(sites []site, added ...site) []site {
	for _, next := range added {
		if !slices.ContainsFunc(sites, func(s site) bool { return s.name == next.name }) {
			sites = append(sites, next)
		}
	}
	return sites
}

// addSites prepares the servers for a file's new names, and keeps their present sites.
func (r *run) addSites(f file) {
	for _, s := range r.servers() {
		r.replaceSites(s, withSites(s.sites, r.sitesIn(f, s)...))
	}
}

// setSites leaves each server in a file with exactly the sites of that file.
func (r *run) setSites(f file) {
	for _, s := range r.servers() {
		r.replaceSites(s, r.sitesIn(f, s))
	}
}

func (r *run) replaceSites(s *server, sites []site) {
	if len(sites) > 0 && !slices.Equal(sites, s.sites) {
		s.sites = sites
		r.reconfigure(s)
	}
}
