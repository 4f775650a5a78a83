// SPDX-License-Identifier: Apache-2.0

package baotest

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/http"

	"funlab.casa/omen/internal/testutil/proxy"
)

// A Proxy is a fault-injecting reverse proxy in front of a node. Its certificate is issued by the
// cluster's CA.
type Proxy struct {
	*proxy.FaultInjector
	Address string // https://127.0.0.1:port

	server *http.Server
}

// StartProxy starts a proxy in front of the node. The caller must close it.
func (n *Node) StartProxy() (*Proxy, error) {
	forward, err := proxy.ForwardWith(n.Address, n.cluster.httpClient.Transport)
	if err != nil {
		return nil, err
	}
	certPEM, keyPEM, err := n.cluster.ca.IssueServerCert("127.0.0.1", nil, []net.IP{net.IPv4(127, 0, 0, 1)})
	if err != nil {
		return nil, err
	}
	keyPair, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return nil, err
	}
	listener, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: []tls.Certificate{keyPair}, MinVersion: tls.VersionTLS12})
	if err != nil {
		return nil, fmt.Errorf("start a proxy for %s: %w", n.Name, err)
	}
	faults := proxy.NewFaultInjector(forward)
	server := &http.Server{Handler: faults}
	go func() { _ = server.Serve(listener) }() // runs until Close is called
	return &Proxy{FaultInjector: faults, Address: "https://" + listener.Addr().String(), server: server}, nil
}

// Close stops the proxy and closes its connections.
func (p *Proxy) Close() error { return p.server.Close() }
