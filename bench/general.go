// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/testnet"
)

// nginxRenewals is the number of times that nginx's certificate is renewed under load.
const nginxRenewals = 5

// handshakeClients is the number of clients that connect to nginx during those renewals.
const handshakeClients = 4

const webAddress = testnet.SpireIP + ":8443"

// webCertificatesTOML configures two certificates with the profile "general": one for nginx, and
// one with a TPM-resident key.
const webCertificatesTOML = `
[[certificate]]
name = "web"
profile = "general"
usage = "server"
common_name = "verifier.keylime.` + testnet.Domain + `"
ip = ["` + testnet.SpireIP + `"]
[certificate.files]
folder = "/etc/web/omen"
combined = "web.pem"
[certificate.service]
reload = ["/usr/sbin/nginx", "-c", "/etc/web/nginx.conf", "-e", "/etc/web/error.log", "-s", "reload"]
probe = "` + webAddress + `"

[[certificate]]
name = "resident"
profile = "general"
usage = "server"
common_name = "verifier.keylime.` + testnet.Domain + `"
key = "tpm"
loads_tss2 = true
[certificate.files]
folder = "/etc/web/resident"
`

const nginxConfig = `worker_processes 2;
daemon off;
pid /etc/web/nginx.pid;
error_log /etc/web/error.log;
events { worker_connections 128; }
http {
  access_log off;
  client_body_temp_path /etc/web/tmp; proxy_temp_path /etc/web/tmp; fastcgi_temp_path /etc/web/tmp;
  uwsgi_temp_path /etc/web/tmp; scgi_temp_path /etc/web/tmp;
  server {
    listen ` + webAddress + ` ssl;
    ssl_certificate /etc/web/omen/web.pem;
    ssl_certificate_key /etc/web/omen/web.pem;
    location / { return 204; }
  }
}
`

// measureGeneralProfile measures the profile "general" on a TPM with a persistent storage root key. It
// counts the TPM commands needed to renew a TPM-resident key, and the handshakes that fail while
// nginx reloads new certificates.
func measureGeneralProfile(ctx context.Context, metrics map[string]float64, h *testnet.Host) (err error) {
	if _, err := h.TPM.Persist(tpm2.TPMRHOwner, 0x81000001, tpm2.ECCSRKTemplate); err != nil {
		return err
	}
	if _, err := h.MustRun(ctx, "install", "-d", "/etc/web/tmp"); err != nil {
		return err
	}
	if err := h.WriteFile("/etc/web/nginx.conf", []byte(nginxConfig), 0o644); err != nil {
		return err
	}
	config := h.AgentTOML(certificatesWithStubService("")) + webCertificatesTOML
	if err := h.WriteFile(testnet.AgentConfig, []byte(config), 0o644); err != nil {
		return err
	}
	// This first renewal discovers the new storage root key, so its commands are not counted.
	if err := renewOne(ctx, h, "resident"); err != nil {
		return err
	}
	metrics["tpm_commands_renewal_tpm"], err = countTPMCommands(ctx, h, func() error { return renewOne(ctx, h, "resident") })
	if err != nil {
		return err
	}
	failedHandshakes, err := countFailedHandshakes(ctx, h)
	metrics["reload_handshakes_refused"] = float64(failedHandshakes)
	return err
}

func renewOne(ctx context.Context, h *testnet.Host, certificate string) error {
	_, err := h.MustRunAgent(ctx, "--config", testnet.AgentConfig, "renew", "--certificate", certificate)
	return err
}

func countFailedHandshakes(ctx context.Context, h *testnet.Host) (failed int64, err error) {
	// nginx cannot start without a certificate.
	if err := renewOne(ctx, h, "web"); err != nil {
		return 0, err
	}
	nginx, err := h.Start("/etc/web/nginx.log", "/usr/sbin/nginx", "-c", "/etc/web/nginx.conf", "-e", "/etc/web/error.log")
	if err != nil {
		return 0, err
	}
	// The error does not matter, because the test network is torn down afterwards.
	defer func() { _ = nginx.Stop(10 * time.Second) }()
	if err := nginx.WaitUntil(ctx, handshake); err != nil {
		return 0, err
	}
	clientCtx, stop := context.WithCancel(ctx)
	defer stop()
	var attempts, failures atomic.Int64
	var wg sync.WaitGroup
	for range handshakeClients {
		wg.Go(func() {
			for clientCtx.Err() == nil {
				if handshake(ctx) != nil {
					failures.Add(1)
				}
				attempts.Add(1)
			}
		})
	}
	for range nginxRenewals {
		if err = renewOne(ctx, h, "web"); err != nil {
			break
		}
	}
	stop()
	wg.Wait()
	if err == nil && attempts.Load() < 100 {
		err = fmt.Errorf("%d handshakes are too few to say anything", attempts.Load())
	}
	return failures.Load(), err
}

// handshake performs one TLS handshake with nginx.
func handshake(ctx context.Context) error {
	conn, err := dial(ctx, webAddress, 10*time.Second)
	if err != nil {
		return err
	}
	return conn.Close()
}

// dial opens a TLS connection without verifying the server's certificate. omen-agent's own probes
// already check which certificate is served.
func dial(ctx context.Context, address string, timeout time.Duration) (net.Conn, error) {
	dialCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	dialer := tls.Dialer{Config: &tls.Config{MinVersion: tls.VersionTLS12, InsecureSkipVerify: true}} //nolint:gosec // no data is sent over the connection
	return dialer.DialContext(dialCtx, "tcp", address)
}
