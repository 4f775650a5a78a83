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
	"funlab.casa/omen/internal/util/safefs"
)

// Config is the [openbao] section of the agent's configuration.
type Config struct {
	Addresses     []string // https://host[:port], in the order of preference
	CAFile        string   // PEM: the CAs that may vouch for a server, and no others
	Namespace     string   // empty for the root namespace
	TLSServerName string   // the name in the server's certificate where it is not the address's host
	AuthPath      string   // mount of the auth method: auth/tpm
	File          string   // the agent.toml that has these settings, for hints; may be empty
	Joined        bool     // omen-agent join wrote them, so the operator's commands change them
}

// Node is one address of the cluster.
type Node struct {
	Address  string // canonical: https://host:port
	Audience string // what a quote for this node is bound to: attest.Audience
}

// timing says how long and how often a call tries. A server with ten thousand hosts answers late,
// and each repeated request makes it later. So an address that shows signs of life gets more time.
type timing struct {
	retryWindow         time.Duration // no request of a call begins later
	requestTimeout      time.Duration // one request, to the last byte of its answer; its steps have limits of their own
	hedgeDelay          time.Duration // how long an address that is not seen keeps the next from being asked
	connectedHedgeDelay time.Duration // the same, at least, for one that is seen
	retryInterval       time.Duration // least time between two requests to an address that fails
	tcpUserTimeout      time.Duration // how long the server's kernel may leave a ping unacknowledged
}

// defaultTiming are the times of every client of [New].
var defaultTiming = timing{
	retryWindow: dial.Away, requestTimeout: dial.Request, retryInterval: time.Second, hedgeDelay: 2 * time.Second, connectedHedgeDelay: 20 * time.Second, tcpUserTimeout: 10 * time.Second,
}

// Client speaks to one OpenBao cluster. It is safe for concurrent use.
type Client struct {
	nodes       []Node
	origin      configOrigin
	authPath    string
	api         *api.Client // for the first node; calls are re-addressed, see view
	transport   *http.Transport
	timing      timing
	cooldowns   *cooldownTable
	clockOffset *atomic.Pointer[time.Duration] // of the last answer's clock; nil before the first
}

const maxAddresses = 16

var (
	pathPattern     = regexp.MustCompile(`^[A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*$`)
	roleNamePattern = regexp.MustCompile(`^[A-Za-z0-9_-][A-Za-z0-9._-]*$`)
)

// New checks c, reads the CA file and makes a client. It makes no connection.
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
		origin:      configOrigin{file: c.File, caFile: c.CAFile, serverName: c.TLSServerName, joined: c.Joined},
		authPath:    authPath,
		api:         apiClient,
		transport:   transport,
		timing:      defaultTiming,
		cooldowns:   new(cooldownTable),
		clockOffset: new(atomic.Pointer[time.Duration]),
	}, nil
}

// Close drops idle connections. The client stays usable.
func (c *Client) Close() { c.transport.CloseIdleConnections() }

// Once returns a client that does not hope for a server that fails to recover: each address is
// asked once.
func (c *Client) Once() *Client {
	clone := *c
	clone.timing.retryWindow = c.timing.retryInterval
	return &clone
}

// Nodes returns the addresses in the order in which they are tried.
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

// checkAddress refuses what [attest.Audience] lets pass and no connection needs.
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

// isValidPath accepts a path of OpenBao whose segments cannot step out of it.
func isValidPath(path string) bool {
	return len(path) <= 256 && pathPattern.MatchString(path) && !strings.Contains(path, "..")
}

// isValidNamespace accepts what OpenBao may call one: it goes into a header, and OpenBao takes
// nearly every letter.
func isValidNamespace(path string) bool {
	return len(path) <= 256 && utf8.ValidString(path) &&
		!strings.ContainsFunc(path, func(r rune) bool { return unicode.IsSpace(r) || unicode.IsControl(r) }) &&
		!slices.ContainsFunc(strings.Split(path, "/"), func(name string) bool { return name == "" || name == "." || name == ".." })
}

// isValidRoleName accepts the name of a PKI role.
func isValidRoleName(role string) bool {
	return len(role) <= 128 && roleNamePattern.MatchString(role) && !strings.Contains(role, "..")
}

// ClockOffset is the clock of the server that answered last minus this host's, to
// about a second; unknown before the first answer. It is for hints, never for
// decisions.
func (c *Client) ClockOffset() (offset time.Duration, known bool) {
	if last := c.clockOffset.Load(); last != nil {
		return *last, true
	}
	return 0, false
}

const (
	maxResponseSize = 1 << 20 // body of an answer; a signed chain is about 5 KiB
	maxHeaderSize   = 64 << 10
	maxCAFileSize   = 1 << 20
)

// readCAs reads the certificates of the file at path: at least one, and nothing
// that is not a certificate.
func readCAs(path string) (*x509.CertPool, error) {
	if path == "" {
		return nil, errors.New("is not set: name the CA of OpenBao")
	}
	data, err := safefs.ReadFile(path, maxCAFileSize)
	if err != nil {
		return nil, err
	}
	certificates, err := pemutil.Certificates(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	pool := x509.NewCertPool()
	for _, cert := range certificates {
		pool.AddCert(cert)
	}
	return pool, nil
}

// newTransport connects by TLS 1.3 alone, to servers that roots vouch for. With
// 1.3 no setting of the process can bring weak cipher suites back.
func newTransport(roots *x509.CertPool, serverName string) *http.Transport {
	return &http.Transport{
		Proxy:                  nil, // named, because the default would ask the environment
		DialContext:            dial.New().DialContext,
		TLSClientConfig:        &tls.Config{RootCAs: roots, ServerName: serverName, MinVersion: tls.VersionTLS13},
		TLSHandshakeTimeout:    dial.Handshake,
		ResponseHeaderTimeout:  dial.Answer,
		ForceAttemptHTTP2:      true,
		DisableCompression:     true,
		MaxResponseHeaderBytes: maxHeaderSize,
		MaxIdleConnsPerHost:    2,
		IdleConnTimeout:        30 * time.Second,
		HTTP2:                  &http.HTTP2Config{SendPingTimeout: 3 * time.Second, PingTimeout: dial.Answer}, // see setTCPUserTimeout
	}
}

// redirectError is an answer that points elsewhere. A challenge is bound to the
// address that was dialled, and a token belongs to no other, so it is an error.
type redirectError struct{ status int }

func (e *redirectError) Error() string { return fmt.Sprintf("redirect (HTTP %d)", e.status) }

// boundedTransport bounds each answer and turns redirects into errors before
// anything can follow them.
type boundedTransport struct{ inner http.RoundTripper }

// RoundTrip implements http.RoundTripper.
func (b boundedTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	response, err := b.inner.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode >= 300 && response.StatusCode < 400 {
		_ = response.Body.Close()
		return nil, &redirectError{status: response.StatusCode}
	}
	response.Body = http.MaxBytesReader(nil, response.Body, maxResponseSize)
	return response, nil
}

// newAPIClient makes the library's client without its environment, its retries
// and its redirects.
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
