// SPDX-License-Identifier: Apache-2.0

package randomedits

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"strings"

	"funlab.casa/omen/internal/testutil/must"
)

// facts is the state of the fleet, according to openssl, systemctl, nginx and the CRL.
type facts struct {
	sites   map[site]siteFacts
	servers map[*server]serverFacts
	hosts   map[*host]hostFacts
	revoked map[string]bool // by serial number
}

type siteFacts struct {
	leaf *x509.Certificate // nil without a handshake
	err  error             // why a client that reads no CRL rejects the site
}

type serverFacts struct {
	pid       string // "" unless the server runs
	hasFailed bool
	canStart  bool   // whether nginx accepts the configuration and its files
	loads     string // how often the server has loaded its files
	hookStops string // how often the test's hook has stopped the server
}

type hostFacts struct {
	installed map[string]*x509.Certificate
	files     string // the content, owner and mode of Omen's files, and the recorded failure
}

const describeFiles = `find -L /etc/omen-agent /etc/nginx/omen /etc/ssl/omen /etc/ssl/apps /etc/ssl/shop /etc/ssl/blog /etc/ssl/store \
  -type f -printf '%p %u %g %m\n' -exec cksum {} + | sort
grep -A3 '"failure"' /var/lib/omen-agent/state/status.json`

func (r *run) observe() facts {
	f := facts{sites: map[site]siteFacts{}, servers: map[*server]serverFacts{}, hosts: map[*host]hostFacts{}, revoked: r.fetchCRL()}
	for _, h := range r.hosts {
		f.hosts[h] = r.observeHost(h)
		for _, s := range h.servers {
			r.observeServer(s, f)
		}
	}
	return f
}

// query runs scripts in one shell, which is faster, and returns the standard output of each by its key.
func (r *run) query(h *host, scripts map[string]string) map[string]string {
	var script strings.Builder
	for key, text := range scripts {
		fmt.Fprintf(&script, "echo '@@%s'; { %s; } 2>/dev/null\n", key, text)
	}
	outputs := map[string]string{}
	for section := range strings.SplitSeq(r.must(h.Shell, script.String()+"true"), "@@") {
		key, output, _ := strings.Cut(section, "\n")
		outputs[key] = strings.TrimSpace(output)
	}
	return outputs
}

// printCertificates leaves out private keys and other text.
const printCertificates = "sed -n '/BEGIN CERTIFICATE/,/END CERTIFICATE/p' "

func (r *run) observeHost(h *host) hostFacts {
	scripts := map[string]string{"files": describeFiles, "earlier": printCertificates + "/run/hook-certificates $(find /var/lib/omen-agent -name '*.crt')"}
	for _, certificate := range certificates() {
		scripts[certificate] = printCertificates + pathOf(certificate)
	}
	outputs := r.query(h, scripts)
	f := hostFacts{installed: map[string]*x509.Certificate{}, files: outputs["files"]}
	held := r.parseCertificates(outputs["earlier"])
	for _, certificate := range certificates() {
		if chain := r.parseCertificates(outputs[certificate]); chain != nil {
			f.installed[certificate] = chain[0]
			held = append(held, chain[0])
		}
	}
	for _, c := range held {
		if !c.IsCA {
			h.held[serialOf(c)] = c
		}
	}
	return f
}

func (r *run) observeServer(s *server, f facts) {
	scripts := map[string]string{
		"pid":   "read -r pid </run/" + s.name + ".pid && kill -0 $pid && echo $pid",
		"test":  "/usr/sbin/nginx -t -c " + s.configPath() + " && echo ok",
		"loads": "grep -c 'start worker processes' /run/" + s.name + ".log | grep -vx 0",
		"stops": "wc -l </run/" + s.name + ".stops",
	}
	if r.HasSystemd {
		scripts["pid"] = "systemctl show --value -p MainPID " + s.name + " | grep -vx 0"
		scripts["state"] = "systemctl is-active " + s.name
	}
	for _, site := range s.sites {
		scripts[site.name] = handshake(site) + " | " + printCertificates
	}
	outputs := r.query(s.host, scripts)
	f.servers[s] = serverFacts{
		pid: outputs["pid"], hasFailed: outputs["state"] == "failed", canStart: outputs["test"] == "ok",
		loads: outputs["loads"], hookStops: outputs["stops"],
	}
	for _, site := range s.sites {
		f.sites[site] = r.verifyChain(site.name, r.parseCertificates(outputs[site.name]))
	}
}

// handshake returns a command that prints a site's chain. It loads no CAs, because verifyChain checks the chain.
func handshake(s site) string {
	return fmt.Sprintf("timeout 20 openssl s_client -no-CAfile -no-CApath -no-CAstore -showcerts -connect 127.0.0.1:%d -servername %s </dev/null", portOf(s.server.name), s.name)
}

func (r *run) verifyChain(name string, chain []*x509.Certificate) siteFacts {
	if chain == nil {
		return siteFacts{err: errors.New("no TLS handshake")}
	}
	_, err := chain[0].Verify(x509.VerifyOptions{DNSName: name, Roots: r.roots, Intermediates: poolOf(chain[1:])})
	return siteFacts{leaf: chain[0], err: err}
}

func (r *run) download(path string) string {
	return r.must(r.Operator, `curl -fsS ${BAO_CACERT:+--cacert "$BAO_CACERT"} -H "X-Vault-Namespace: $BAO_NAMESPACE" "${BAO_ADDR:?}/v1/`+path+`"`)
}

func (r *run) fetchRoots() *x509.CertPool {
	return poolOf(r.parseCertificates(r.download("pki_root/ca/pem")))
}

func (r *run) fetchCRL() map[string]bool {
	revoked := map[string]bool{}
	for _, entry := range must.Get(x509.ParseRevocationList([]byte(r.download("pki_int/crl"))))(r.t).RevokedCertificateEntries {
		revoked[fmt.Sprintf("%x", entry.SerialNumber.Bytes())] = true
	}
	return revoked
}

func (r *run) parseCertificates(text string) []*x509.Certificate {
	var parsed []*x509.Certificate
	for block, rest := pem.Decode([]byte(text)); block != nil; block, rest = pem.Decode(rest) {
		parsed = append(parsed, must.Get(x509.ParseCertificate(block.Bytes))(r.t))
	}
	return parsed
}

func poolOf(members []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, c := range members {
		pool.AddCert(c)
	}
	return pool
}

func serialOf(c *x509.Certificate) string { return fmt.Sprintf("%x", c.SerialNumber.Bytes()) }
