// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/netip"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/util/dial"
	"funlab.casa/omen/internal/util/termsafe"
)

// probeTimeout bounds the whole probe of one address.
const probeTimeout = 20 * time.Second

// Listener describes the server that hosts see at one address of OpenBao.
type Listener struct {
	Chain  []*x509.Certificate // verified chain, starting with the listener's certificate
	Sealed bool
	// LoopbackOnly is true if the address's name resolves to loopback here, and none of this machine's
	// other addresses accepts connections on that port.
	LoopbackOnly bool
}

// ProbeListener connects to an address as a host with this join document would: with TLS 1.3, the
// document's CAs and server name, and neither a token nor a client certificate. If several chains
// verify, it prefers one that ends in a CA, and then the one that stays valid longest.
func ProbeListener(ctx context.Context, address string, document *joindoc.Document) (Listener, error) {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(document.ServerCA))
	transport := &http.Transport{
		Proxy:             http.ProxyFromEnvironment,
		DialContext:       dial.New().DialContext,
		TLSClientConfig:   &tls.Config{RootCAs: roots, ServerName: document.TLSServerName, MinVersion: tls.VersionTLS13},
		DisableKeepAlives: true,
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var peer netip.AddrPort
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) {
		peer, _ = netip.ParseAddrPort(info.Conn.RemoteAddr().String()) // the zero value is not loopback
	}})
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, strings.TrimSuffix(address, "/")+"/v1/sys/seal-status", nil)
	if err != nil {
		return Listener{}, err
	}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return Listener{}, err
	}
	defer response.Body.Close()
	var status struct{ Sealed *bool }
	var body bytes.Buffer
	err = json.NewDecoder(io.TeeReader(io.LimitReader(response.Body, 64<<10), &body)).Decode(&status)
	if err != nil || status.Sealed == nil || response.TLS == nil {
		return Listener{}, termsafe.WithBody(fmt.Errorf("%w (HTTP %d)", ErrNotOpenBao, response.StatusCode), io.MultiReader(&body, response.Body))
	}
	listener := Listener{Sealed: *status.Sealed}
	name := request.URL.Hostname()
	isMeantForOthers := name != "localhost" && net.ParseIP(name) == nil
	if proxy, _ := transport.Proxy(request); proxy == nil && isMeantForOthers && peer.Addr().IsLoopback() {
		listener.LoopbackOnly = !dial.ListensBeyondLoopback(ctx, peer.Port())
	}
	chains := ChainsToCAs(response.TLS.PeerCertificates, document.ServerCAs())
	if len(chains) == 0 {
		chains = response.TLS.VerifiedChains
	}
	for _, chain := range chains {
		if listener.Chain == nil || FirstToExpire(chain).NotAfter.After(FirstToExpire(listener.Chain).NotAfter) {
			listener.Chain = chain
		}
	}
	return listener, nil
}

// ErrNotOpenBao means that a response came from a different server, such as a load
// balancer without a backend.
var ErrNotOpenBao = errors.New("the response is not from OpenBao")

// FirstToExpire returns the certificate in a chain that expires first. The chain must not be empty.
func FirstToExpire(chain []*x509.Certificate) *x509.Certificate {
	return slices.MinFunc(chain, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
}

// PublishedAddressHint returns the hint for a certificate that does not match a published address.
func PublishedAddressHint(err x509.HostnameError) string { return PublishedAddress.nameHint(err) }
