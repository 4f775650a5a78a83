// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/remote"
)

// A client certificate must not be described as served, even if it has the same name as a server
// certificate.
func TestPrintHostResult(t *testing.T) {
	until := time.Date(2026, 12, 19, 15, 17, 0, 0, time.Local)
	var output strings.Builder
	printHostResult(&output, &admin.Result{Host: "spire", Served: []remote.InstalledCertificate{
		{Certificate: "verifier", CommonName: "verifier.test", NotAfter: until},
		{Certificate: "verifier-client", CommonName: "verifier.test", NotAfter: until},
		{Certificate: "registrar", CommonName: "registrar.test", NotAfter: until, UnverifiedReason: "it is not running", Hint: "start it"},
		{Certificate: "nginx", CommonName: "www.test", NotAfter: until, UnverifiedReason: "nothing listens", Hint: "add in its server { }:\nssl_certificate a;"},
	}})
	printHostResult(&output, &admin.Result{Host: "web3", TPM: "sha256-fb29aaf4bb", Served: []remote.InstalledCertificate{{Certificate: "nginx", CommonName: "web3.test", NotAfter: until}}})
	printHostResult(&output, &admin.Result{Host: "web4", ManualJoinArgs: []string{"nginx", "shop"}})
	printHostResult(&output, &admin.Result{Host: "web5"})
	const want = `spire  verifier         verifier.test served until 2026-12-19 15:17
spire  verifier-client  verifier.test for a client until 2026-12-19 15:17
spire  registrar        registrar.test installed until 2026-12-19 15:17, not proven: it is not running
                        hint: the host says: start it
spire  nginx            the host says: add in its server { }:
                        ssl_certificate a;
web3  sha256-fb29aaf4…  web3.test served until 2026-12-19 15:17
web4  run there what this command prints: omen join-line nginx shop
web5  done
`
	if output.String() != want {
		t.Errorf("%s\nwant\n%s", output.String(), want)
	}
}
