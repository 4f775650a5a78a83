// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"testing"

	"funlab.casa/omen/internal/host/loginkeyfile"
)

// TestAnswersWithoutCommandBlocks checks what the manual promises only in prose.
func TestAnswersWithoutCommandBlocks(t *testing.T) {
	f := startFleet(t)
	f.moveNameToOtherHost(t)
	f.addLoopbackNames()
	f.recordLoginKeyWithBao()
	f.useP384Intermediate()
	f.bao.mustRun("bao namespace create home && BAO_NAMESPACE=home omen init --yes --domain home.arpa --domain lan --domain internal")
}

// moveNameToOtherHost follows "Share a name between hosts, or move it to a new server".
func (f *pageFleet) moveNameToOtherHost(t *testing.T) {
	t.Helper()
	root := f.bao.mustRun("omen ca --pem")
	f.bao.mustRun(`sed -i -e '1a shared = ["www.example.test"]' -e 's/"web3.example.test"/&, "www.example.test"/' fleet.toml && omen apply --yes`)
	wantServed(t, root, "web3", "www.example.test")
	wantServed(t, root, "web4", "www.example.test")

	f.bao.mustRun(`sed -i -e /^shared/d -e '/"web4.example.test"/s/, "www.example.test"//' fleet.toml && omen apply --yes --prune`)
	wantServed(t, root, "web3", "www.example.test")
	f.web4.runAndMatch("1", "openssl x509 -in /etc/nginx/omen/nginx.pem -noout -text | grep www.example.test")
}

func (f *pageFleet) addLoopbackNames() {
	f.bao.mustRun(`sed -i '/^nginx/s/]/, "localhost", "127.0.0.1"]/' fleet.toml && omen apply --yes`)
	for _, h := range []*debianHost{f.web3, f.web4} {
		h.runAndMatch("0", "openssl x509 -in /etc/nginx/omen/nginx.pem -noout -ext subjectAltName", "DNS:localhost", "IP Address:127.0.0.1")
	}
}

// recordLoginKeyWithBao repairs a lost login key as a manual setup does.
func (f *pageFleet) recordLoginKeyWithBao() {
	f.web3.runAndMatch("3", "rm "+loginkeyfile.Path+" && omen-agent report", "refused: login-key")
	key := f.web3.runAndMatch("0", "omen-agent identity --login-key", `ed25519-[0-9a-f]{64}`)
	f.bao.mustRun("bao write auth/tpm/host/web3/login-key/default public_key=" + key)
	f.web3.mustRun("omen-agent report")
}

const createP384IntermediateScript = `set -e
bao secrets enable -path=pki_omen -max-lease-ttl=43800h pki
bao write -field=csr pki_omen/intermediate/generate/internal common_name="Large CA" key_type=ec key_bits=384 >ca.csr
bao write -field=certificate pki_root/root/sign-intermediate csr=@ca.csr common_name="Large CA" ttl=43800h max_path_length=0 >ca.crt
bao write pki_omen/intermediate/set-signed certificate=@ca.crt
omen ca --pem >root.crt
omen init --yes --pki pki_omen --pki-root root.crt
omen apply --yes`

func (f *pageFleet) useP384Intermediate() {
	f.bao.mustRun(createP384IntermediateScript)
	f.web3.runAndMatch("0", "openssl x509 -in /etc/nginx/omen/nginx.pem -noout -text", "Issuer: CN ?= ?Large CA", "ecdsa-with-SHA384", "P-256")
	f.web3.mustRun("omen-agent verify")
}
