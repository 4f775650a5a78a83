// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/util/dial"
	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/internal/util/requestlog"
	"funlab.casa/omen/internal/util/safefs"
)

// Config holds the settings from the [openbao] section of agent.toml.
type Config struct {
	Addresses     []string // https://host[:port], in order of preference
	CAFile        string   // PEM file with the only CAs that are trusted for the server
	Namespace     string   // empty for the root namespace
	TLSServerName string   // name to verify, if it differs from the host in the address
	AuthPath      string   // mount path of the auth method, such as auth/tpm
	ConfigFile    string   // path of agent.toml, used in hints; may be empty
	// Joined is set if "omen-agent join" wrote these settings. Hints then suggest the operator's
	// commands that change the settings.
	Joined bool
}

// Node identifies one server of the OpenBao cluster.
type Node struct {
	Address  string // in the canonical format https://host:port
	Audience string // value that quotes are bound to; see [attest.Audience]
}

// timing holds the timeouts and retry intervals of a client.
//
// A node that has accepted the connection gets more time than a node that has not. A server with
// ten thousand hosts can be slow to respond, and every retry slows it down further.
type timing struct {
	// retryWindow limits how long a call may keep starting new requests.
	retryWindow time.Duration
	// requestTimeout limits one request, up to the last byte of the response. The individual steps
	// have their own timeouts.
	requestTimeout time.Duration
	// hedgeDelay is the time to wait for a TCP connection before also trying the next node.
	hedgeDelay time.Duration
	// connectedHedgeDelay is the minimum time to wait for a node that has accepted the connection
	// before also trying the next node.
	connectedHedgeDelay time.Duration
	// retryInterval is the minimum time between two requests to a failing node.
	retryInterval time.Duration
	// tcpUserTimeout limits how long sent data, such as a keepalive probe, may remain unacknowledged
	// by the server's kernel.
	tcpUserTimeout time.Duration
	// keepAlive is the interval of TCP keepalive probes.
	keepAlive time.Duration
}

// defaultTiming is used by all clients that [New] returns.
var defaultTiming = timing{
	retryWindow: dial.RetryWindow, requestTimeout: dial.RequestTimeout, retryInterval: time.Second, hedgeDelay: 2 * time.Second, connectedHedgeDelay: 20 * time.Second,
	tcpUserTimeout: 10 * time.Second, keepAlive: 3 * time.Second,
}

// Client is a client for one OpenBao cluster. It is safe for concurrent use.
type Client struct {
	nodes       []Node
	origin      configOrigin
	authPath    string
	api         *api.Client // shared by all nodes; see call.apiClient
	transport   *http.Transport
	timing      timing
	cooldowns   *cooldownTable
	clockOffset *atomic.Pointer[time.Duration] // see ClockOffset; nil until the first response
}

const maxAddresses = 16

var (
	pathPattern     = regexp.MustCompile(`^[A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*$`)
	roleNamePattern = regexp.MustCompile(`^[A-Za-z0-9_-][A-Za-z0-9._-]*$`)
)

// New validates c, reads the CA file and returns a client. It does not connect to the server.
func New(c Config) (*Client, error) {
	namespace := strings.Trim(c.Namespace, "/")
	if namespace != "" && !isValidNamespace(namespace) {
		return nil, fmt.Errorf("namespace %q: must be names separated by /", sanitize(c.Namespace))
	}
	authPath := strings.Trim(c.AuthPath, "/")
	if !isValidPath(authPath) || !strings.HasPrefix(authPath, "auth/") {
		return nil, fmt.Errorf("auth_path %q: must have the form auth/<mount>", sanitize(c.AuthPath))
	}
	nodes, err := canonicalNodes(c.Addresses, namespace, authPath)
	if err != nil {
		return nil, err
	}
	roots, err := readCAs(c.CAFile)
	if err != nil {
		return nil, fmt.Errorf("ca_file: %w", err)
	}
	transport := newTransport(roots, c.TLSServerName)
	apiClient, err := newAPIClient(nodes[0].Address, namespace, transport)
	if err != nil {
		return nil, err
	}
	return &Client{
		nodes:       nodes,
		origin:      configOrigin{file: c.ConfigFile, caFile: c.CAFile, serverName: c.TLSServerName, joined: c.Joined},
		authPath:    authPath,
		api:         apiClient,
		transport:   transport,
		timing:      defaultTiming,
		cooldowns:   new(cooldownTable),
		clockOffset: new(atomic.Pointer[time.Duration]),
	}, nil
}

// Close closes idle connections. The client remains usable.
func (c *Client) Close() { c.transport.CloseIdleConnections() }

// WithoutRetries returns a copy of the client that tries each node only once, instead of waiting
// for a failing node to recover.
func (c *Client) WithoutRetries() *Client {
	clone := *c
	clone.timing.retryWindow = c.timing.retryInterval
	return &clone
}

// Nodes returns the nodes in the order in which they are tried.
func (c *Client) Nodes() []Node { return slices.Clone(c.nodes) }

func canonicalNodes(addresses []string, namespace, authPath string) ([]Node, error) {
	if len(addresses) == 0 || len(addresses) > maxAddresses {
		return nil, fmt.Errorf("addresses: must have 1 to %d entries", maxAddresses)
	}
	var nodes []Node
	for _, address := range addresses {
		if err := checkAddress(address); err != nil {
			return nil, fmt.Errorf("address %q: %w", sanitize(address), err)
		}
		audience, err := attest.Audience(address, namespace, authPath)
		if err != nil {
			return nil, fmt.Errorf("address %q: %w", sanitize(address), err)
		}
		if len(audience) > attest.MaxAudience {
			return nil, fmt.Errorf("address %q: audience is longer than %d bytes", sanitize(address), attest.MaxAudience)
		}
		canonical, _, _ := strings.Cut(audience, "|")
		node := Node{Address: canonical, Audience: audience}
		if slices.Contains(nodes, node) {
			return nil, fmt.Errorf("address %q: is listed twice", sanitize(address))
		}
		nodes = append(nodes, node)
	}
	return nodes, nil
}

// checkAddress validates a server address. It is stricter than [attest.Audience], and rejects
// unusual spellings that are never needed to connect.
func checkAddress(address string) error {
	if strings.ContainsFunc(address, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return errors.New("must be printable ASCII")
	}
	u, err := url.Parse(address)
	if err != nil {
		return errors.New("must have the form https://host[:port]")
	}
	if !strings.EqualFold(u.Scheme, "https") {
		return errors.New("must start with https: TLS is required")
	}
	if strings.ContainsAny(u.Hostname(), "%|") {
		return errors.New("must have a host name, or an IP address without zone")
	}
	if port := u.Port(); port != "" {
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 || strconv.FormatUint(n, 10) != port {
			return errors.New("port must be 1 to 65535")
		}
	}
	return nil
}

// isValidPath reports whether path is a safe OpenBao API path. In particular, it must not contain
// "..".
func isValidPath(path string) bool {
	return len(path) <= 256 && pathPattern.MatchString(path) && !strings.Contains(path, "..")
}

// isValidNamespace reports whether path is a plausible OpenBao namespace. It is more permissive
// than isValidPath, because OpenBao allows almost any character in a namespace, and the namespace
// is sent in a header.
func isValidNamespace(path string) bool {
	return len(path) <= 256 && utf8.ValidString(path) &&
		!strings.ContainsFunc(path, func(r rune) bool { return unicode.IsSpace(r) || unicode.IsControl(r) }) &&
		!slices.ContainsFunc(strings.Split(path, "/"), func(name string) bool { return name == "" || name == "." || name == ".." })
}

// isValidRoleName reports whether role is safe to use as the name of a PKI role in an API path.
func isValidRoleName(role string) bool {
	return len(role) <= 128 && roleNamePattern.MatchString(role) && !strings.Contains(role, "..")
}

// ClockOffset returns the server's time minus the local time, according to the most recent
// response. It is accurate to about a second, and unknown until the first response. Use it only for
// hints, never for decisions.
func (c *Client) ClockOffset() (offset time.Duration, known bool) {
	if last := c.clockOffset.Load(); last != nil {
		return *last, true
	}
	return 0, false
}

const (
	// A typical response, with a certificate chain, is about 5 KiB. A host's package list can take 1.5 MiB as JSON.
	maxResponseSize = 2 << 20
	maxHeaderSize   = 64 << 10
	maxCAFileSize   = 1 << 20
)

// readCAs loads the CA certificates from the file at path. The file must contain at least one
// certificate, and no other type of PEM block.
func readCAs(path string) (*x509.CertPool, error) {
	if path == "" {
		return nil, errors.New("is not set, but must name the file with OpenBao's CA certificate")
	}
	data, err := safefs.ReadFile(path, maxCAFileSize)
	if err != nil {
		return nil, err
	}
	certificates, err := pemutil.ParseCertificates(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	pool := x509.NewCertPool()
	for _, cert := range certificates {
		pool.AddCert(cert)
	}
	return pool, nil
}

// newTransport returns a transport that trusts only the given roots and requires TLS 1.3. With TLS
// 1.3, no process-wide setting can enable weak cipher suites.
//
// The transport uses HTTP/1.1. A host sends a few requests one after another, so it gains nothing
// from HTTP/2, whose frames and goroutines cost the server CPU time.
func newTransport(roots *x509.CertPool, serverName string) *http.Transport {
	return &http.Transport{
		Proxy:                  nil, // explicitly ignore HTTPS_PROXY, unlike http.DefaultTransport
		DialContext:            dial.New().DialContext,
		TLSClientConfig:        &tls.Config{RootCAs: roots, ServerName: serverName, MinVersion: tls.VersionTLS13},
		TLSHandshakeTimeout:    dial.HandshakeTimeout,
		ResponseHeaderTimeout:  dial.ResponseTimeout,
		DisableCompression:     true,
		MaxResponseHeaderBytes: maxHeaderSize,
		MaxIdleConnsPerHost:    2,
		IdleConnTimeout:        30 * time.Second,
	}
}

// redirectError reports an HTTP redirect. The client never follows redirects. A challenge is bound
// to the dialed address, and a token must not be sent to any other address.
type redirectError struct {
	status    int
	target    string // host and port; "" if unknown
	isForeign bool   // see [IsForeign]
}

func (e *redirectError) Error() string { return fmt.Sprintf("redirect (HTTP %d)", e.status) }

// boundedTransport limits the size of each response. It also converts redirects to errors, so that
// no higher layer can follow them.
type boundedTransport struct{ inner http.RoundTripper }

// RoundTrip implements http.RoundTripper.
func (b boundedTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	response, err := requestlog.Send(request, b.inner.RoundTrip)
	if err != nil {
		return nil, err
	}
	if response.StatusCode >= 300 && response.StatusCode < 400 {
		_ = response.Body.Close()
		redirect := &redirectError{status: response.StatusCode, isForeign: isForeignRedirect(response)}
		if location, err := response.Location(); err == nil {
			redirect.target = location.Host
		}
		return nil, redirect
	}
	response.Body = http.MaxBytesReader(nil, response.Body, maxResponseSize)
	return response, nil
}

// newAPIClient returns a client of OpenBao's API library that ignores environment variables, does
// not retry and does not follow redirects.
func newAPIClient(address, namespace string, transport http.RoundTripper) (*api.Client, error) {
	config := api.NewConfig()
	if config.Error != nil {
		return nil, fmt.Errorf("configure OpenBao client: %w", config.Error)
	}
	config.Address = address
	config.DisableEnvironment = true
	config.DisableRedirects = true
	config.DefaultStrongConsistency = true
	config.MaxRetries = 0
	config.Timeout = 0 // each attempt has its own deadline
	config.CheckRetry = func(_ context.Context, _ *http.Response, err error) (bool, error) { return false, err }
	config.HttpClient = &http.Client{
		Transport:     boundedTransport{inner: transport},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	client, err := api.NewClient(config)
	if err != nil {
		return nil, fmt.Errorf("create OpenBao client: %w", err)
	}
	if namespace != "" {
		client.SetNamespace(namespace)
	}
	return client, nil
}
