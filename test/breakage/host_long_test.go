// SPDX-License-Identifier: Apache-2.0

//go:build long

package breakage

import (
	"testing"

	"funlab.casa/omen/internal/shared/pkirole"
)

func TestLifetimeLagIsReported(t *testing.T) {
	s := newSite(t)
	s.sh(`echo 'ttl = "7d"' >>fleet.toml`)
	s.expect("omen status", 10, "does not have the ttl 168h")
	s.expect("omen apply --no-ssh", 0, "lasts 24h instead of 168h", "omen-agent renew")
	s.expect("omen status", 10, "The certificate for nginx lasts 24h")
	s.mustOnWeb("omen-agent renew")
	s.expect("omen status", 0)

	// omen v0.2 wrote the same role without the marker. That is no difference, but omen apply adds it.
	s.sh("bao patch pki_int/roles/web.nginx " + pkirole.TTLMarker + "=false")
	s.expect("omen plan", 0, "makes a ttl above 24h take effect for web")
	s.mustOnWeb("omen-agent renew")
	s.expect("omen status", 10, "The certificate for nginx lasts 24h")
	s.sh("omen apply")
	s.expect("omen status", 0)

	// Over SSH, omen apply makes the host renew at once.
	s.sh("sed -i s/7d/30d/ fleet.toml && omen apply")
	s.mustOnWeb("openssl x509 -in /etc/nginx/omen/nginx.pem -checkend $((29 * 86400))")
	s.expect("omen status", 0)
}

func TestHostSetUpByHandIsNotChecked(t *testing.T) {
	s := newSite(t)
	s.mustOnWeb("cd /etc/omen-agent && mv joined own && sed -i s,/joined/,/own/, agent.toml && omen-agent renew")
	s.expect("omen status", 10, "was set up by hand", "Run on the host: omen-agent doctor", "0 of 1 hosts are healthy")
	s.expect("omen hosts --problems", 0)
	s.mustOnWeb("omen-agent doctor --check openbao-reachable")
}
