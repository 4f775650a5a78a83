// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import "testing"

// TestManualSetupPage follows the page that sets up one host without the omen command. It then
// checks that nginx serves the certificate, and that a later renewal replaces it.
func TestManualSetupPage(t *testing.T) {
	f := startHosts(t)
	// The hosts have software TPMs, for which the page asks the reader to save the CA's certificates.
	f.bao.mustRun("cp vendor.pem tpm-roots.pem")
	f.run(t, page{path: "docs/plugin/manual-setup.md"})

	root := f.bao.mustRun("cat root.pem")
	wantServed(t, root, "web3", "web3.example.test")
	const readSerial = "openssl x509 -noout -serial -in /etc/nginx/omen/nginx.crt"
	first := f.web3.mustRun(readSerial)
	f.web3.mustRun("systemctl is-active omen-agent.service && omen-agent renew && omen-agent verify")
	if f.web3.mustRun(readSerial) == first {
		t.Errorf("the certificate still has the %s after a renewal", first)
	}
	wantServed(t, root, "web3", "web3.example.test")
}
