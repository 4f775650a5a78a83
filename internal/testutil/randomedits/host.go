// SPDX-License-Identifier: Apache-2.0

package randomedits

import (
	"crypto/x509"
	"slices"
	"time"
)

const agentConfig = "/etc/omen-agent/agent.toml"

// A host records what the test has done to a [Host].
type host struct {
	Host
	index   int
	servers []*server
	// isFaulty is set while the test has made the host's setup incorrect, so that Omen may report a problem.
	isFaulty bool
	// isLost is set while the host sends no reports.
	isLost bool
	// mayBeRefused is set from a quarantine, a removal or a ban until the setup is correct again.
	mayBeRefused bool
	// mistypedTPM is the last wrong TPM ID that fleet.toml has had for the host.
	mistypedTPM string
	// hangingSince is when the test saw that its hook hangs, and zero while no hook hangs.
	hangingSince time.Time
	// held has each certificate that the observer has ever found on the host, by serial number.
	held map[string]*x509.Certificate
}

func (h *host) server(name string) *server {
	return h.servers[slices.IndexFunc(h.servers, func(s *server) bool { return s.name == name })]
}

const hookPath = "/etc/deploy-hook"

// hookScript takes the actions that setHook has listed, and then reloads the server in its argument.
// It records each certificate, because a rollback removes that before the observer can see it.
const hookScript = `#!/bin/sh
cat "$OMEN_CERT_FILE" >>/run/hook-certificates
for action in $(cat /run/hook-actions); do
  case $action in
  fail) exit 1 ;;
  succeed) exit 0 ;;
  stop) echo stop >>"/run/$1.stops"; systemctl stop "$1" ;;
  start) exec systemctl start "$1" ;;
  hang) touch /run/hook-hangs; while grep -q hang /run/hook-actions; do sleep 0.5; done; rm /run/hook-hangs ;;
  kill) : >/run/hook-actions; kill -KILL $(grep -lsaP '^omen-agent\x00join' /proc/[0-9]*/cmdline | cut -d/ -f3) ;;
  esac
done
kill -HUP "$(cat "/run/$1.pid")"`

func (r *run) setHook(h *host, actions string) {
	r.t.Logf("%s: the hook's actions are %q", h.Name, actions)
	r.write(h.Shell, "/run/hook-actions", actions)
}

const createOtherCertificate = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=invalid -keyout " +
	otherCertificate + " -out " + otherCertificate

// setUp installs the servers, and applies the first file.
func (r *run) setUp() {
	r.roots = r.fetchRoots()
	first := file{blogServer: blog, www: target{0, shop}}
	for i, machine := range r.Hosts {
		h := &host{Host: machine, index: i, held: map[string]*x509.Certificate{}}
		r.hosts = append(r.hosts, h)
		r.write(h.Shell, hookPath, hookScript)
		r.must(h.Shell, "chmod 0755 "+hookPath+" && touch /run/hook-actions && "+createOtherCertificate)
		if r.HasSystemd {
			r.installServer(h, nginx, first)
			r.must(h.Shell, "systemctl restart nginx")
		}
	}
	r.storeSecrets()
	if !r.HasSystemd {
		first = first.withExtras() // saves the short sequence one apply
	}
	h := r.hosts[0]
	r.installServer(h, shop, first)
	r.installServer(h, blog, first)
	if r.HasSystemd {
		// nginx cannot be configured for a certificate that does not exist yet.
		first.appsNames = appsAlternatives()[0]
		first.www = pick(r, wwwTargets()...)
		first.hasJob[pick(r, 0, 1)] = true
		r.setFaulty(true)
		r.wantSuccess(r.apply(first))
		r.setSites(first)
	}
	r.converge(first)
}

func (r *run) setFaulty(isFaulty bool) {
	for _, h := range r.hosts {
		h.isFaulty = isFaulty
	}
}
