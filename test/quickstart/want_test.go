// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/mdtest"
)

// wantLines checks that output contains each line of sample. The order does not matter, because
// omen works on several hosts concurrently.
func wantLines(t *testing.T, sample, output string) {
	t.Helper()
	for command := range strings.SplitSeq(sample, "\n") {
		if d := mdtest.DiffOutput("…\n"+command+"\n…", output); len(d) > 0 && command != "…" {
			t.Fatalf("the output lacks %q:\n%s", command, output)
		}
	}
}

// wantServed checks that nginx on a host serves a certificate for dnsName that chains to roots.
func wantServed(t *testing.T, roots, hostName, dnsName string) {
	t.Helper()
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM([]byte(roots)) {
		t.Fatalf("no root: %s", roots)
	}
	dialer := &net.Dialer{Timeout: 10 * time.Second}
	conn, err := tls.DialWithDialer(dialer, "tcp", hostAddress(hostName)+":443", &tls.Config{RootCAs: pool, ServerName: dnsName, MinVersion: tls.VersionTLS12})
	if err != nil {
		t.Fatalf("%s: %v", hostName, err)
	}
	_ = conn.Close()
}
