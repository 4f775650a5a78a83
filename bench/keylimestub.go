// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path"
	"time"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
)

// The benchmark group "agent" replaces Keylime's verifier and registrar with a stub. The real
// services take seconds to restart, and no metric of that group includes a restart. The group
// "services" measures restarts separately.
const (
	stubSubcommand = "keylime-stub" // runs this program as the stub
	stubProgram    = "/usr/bin/keylime-stub"

	registrarPlainAddress = testnet.SpireIP + ":8890"
)

// certificatesWithStubService returns the four certificates of host spire, with the stub as their service.
// The key argument is the key mode, or "" for the default mode.
func certificatesWithStubService(key string) []testnet.Certificate {
	certificates := testnet.SpireCertificates()
	for i, c := range certificates {
		certificates[i].Key = key
		if c.Service != nil {
			c.Service.Start = []string{stubProgram, stubSubcommand, c.Name, c.Service.Probe}
		}
	}
	return certificates
}

// startStubs installs the stub on host spire and runs the first renewal, which starts the stub.
func startStubs(ctx context.Context, s *scenarios.Env) (string, error) {
	self, err := os.Executable()
	if err != nil {
		return "", err
	}
	if _, err := s.Spire.MustRun(ctx, "install", "-m", "0755", self, stubProgram); err != nil {
		return "", err
	}
	if err := s.Spire.WriteAgentConfig(certificatesWithStubService("")); err != nil {
		return "", err
	}
	return scenarios.RenewSpireHost(ctx, s)
}

// serveStub responds to omen-agent's probes like the verifier or registrar, until it is killed.
func serveStub(name, address string) error {
	pair, err := tls.LoadX509KeyPair(path.Join(testnet.CertsDir, name+".crt"), path.Join(testnet.CertsDir, name+".key"))
	if err != nil {
		return err
	}
	bundle, err := os.ReadFile(path.Join(testnet.CertsDir, keylime.ClientsBundleFile))
	if err != nil {
		return err
	}
	clientCAs := x509.NewCertPool()
	if !clientCAs.AppendCertsFromPEM(bundle) {
		return fmt.Errorf("%s has no certificate", keylime.ClientsBundleFile)
	}
	// omen-agent waits for this port before it restarts a Keylime agent.
	if name == "registrar" {
		listener, err := new(net.ListenConfig).Listen(context.Background(), "tcp", registrarPlainAddress)
		if err != nil {
			return err
		}
		defer listener.Close() //nolint:errcheck // it accepts no connection
	}
	server := &http.Server{
		Addr: address, Handler: http.HandlerFunc(handleProbe), ReadHeaderTimeout: 10 * time.Second,
		TLSConfig: &tls.Config{
			Certificates: []tls.Certificate{pair}, ClientCAs: clientCAs, ClientAuth: tls.VerifyClientCertIfGiven, MinVersion: tls.VersionTLS12,
		},
	}
	return server.ListenAndServeTLS("", "")
}

// handleProbe serves the API version to any client. Other paths require a client certificate.
func handleProbe(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path != "/version" && len(r.TLS.VerifiedChains) == 0 {
		w.WriteHeader(http.StatusForbidden)
		return
	}
	_, _ = io.WriteString(w, `{"code": 200, "status": "Success", "results": {"current_version": "2.1", "supported_versions": ["2.1"]}}`)
}
