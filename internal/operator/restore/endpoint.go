// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// An Endpoint tells how to reach the restored OpenBao on this machine. The site's name for it may still lead to
// the old server.
type Endpoint struct {
	Host, Port string // to connect to
	ServerName string
	CAFile     string // the listener's own certificate
}

const loopback = "127.0.0.1"

func (e Endpoint) connect(ctx context.Context) *openbao.Client {
	return openbao.ConnectToHost(ctx, e.Host, "https://"+e.ServerName+":"+e.Port, e.CAFile)
}

const listenerHint = "the first listener in " + backup.ServerConfigFile + " must accept connections to 127.0.0.1, with a certificate that is still valid. " +
	"After you have corrected it and restarted openbao.service, run the same command again"

func (r *Restore) findEndpoint() (Endpoint, error) {
	config, err := r.ReadServerConfig()
	if err != nil {
		return Endpoint{}, err
	}
	listener := url.URL{Host: config.Listener.Address}
	endpoint := Endpoint{Host: loopback, Port: cmp.Or(listener.Port(), "8200"), CAFile: r.Path(config.Listener.CertificateFile)}
	// On a new machine, the listener's address may still be that of the lost one.
	if r.IsInPlace && !slices.Contains([]string{"", "0.0.0.0", "::"}, listener.Hostname()) {
		endpoint.Host = listener.Hostname()
	}
	leaf, err := readLeaf(endpoint.CAFile)
	if err != nil {
		return endpoint, errhint.Errorf(listenerHint, "read the listener's certificate: %w", err)
	}
	if time.Now().After(leaf.NotAfter) {
		return endpoint, errhint.Errorf(listenerHint, "%s has expired", endpoint.CAFile)
	}
	api, err := url.Parse(config.APIAddress)
	switch {
	case err == nil && leaf.VerifyHostname(api.Hostname()) == nil:
		endpoint.ServerName = api.Hostname()
	case len(leaf.DNSNames) > 0:
		endpoint.ServerName = strings.Replace(leaf.DNSNames[0], "*", "openbao", 1)
	default:
		return endpoint, errhint.Errorf(listenerHint, "%s has no DNS name", endpoint.CAFile)
	}
	return endpoint, nil
}

func readLeaf(path string) (*x509.Certificate, error) {
	rest, err := safefs.ReadFile(path, 1<<20)
	if err != nil {
		return nil, err
	}
	for {
		var block *pem.Block
		if block, rest = pem.Decode(rest); block == nil {
			return nil, fmt.Errorf("%s has no certificate", path)
		}
		if block.Type == "CERTIFICATE" { // the file may have the key too
			return x509.ParseCertificate(block.Bytes)
		}
	}
}

// awaitListener fails at once for a certificate that is not valid, which no wait would change.
func awaitListener(bao *openbao.Client) error {
	var invalid error
	err := await(bao, "respond on loopback", func(bao *openbao.Client) bool {
		hasResponded := responds(bao)
		if errors.As(bao.Err(), new(*tls.CertificateVerificationError)) {
			invalid = bao.Err()
		}
		return hasResponded || invalid != nil
	})
	if err = errors.Join(err, invalid); err != nil {
		return errhint.Errorf(listenerHint, "%w", err)
	}
	return nil
}
