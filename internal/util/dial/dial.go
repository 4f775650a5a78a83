// SPDX-License-Identifier: Apache-2.0

package dial

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"funlab.casa/omen/internal/util/sysquery"
)

// Resolver is the subset of [net.Resolver] that [Dialer] uses.
type Resolver interface {
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
}

// Dialer opens TCP connections, with separate timeouts for the name lookup and for connecting.
type Dialer struct {
	Resolver       Resolver
	SystemLookup   func(ctx context.Context, host string) ([]netip.Addr, error) // fallback if Resolver fails
	LookupTimeout  time.Duration
	ConnectTimeout time.Duration
}

// New returns a Dialer with the default timeouts. It resolves names with Go's resolver and falls
// back to the system's name service.
func New() *Dialer {
	return &Dialer{Resolver: net.DefaultResolver, SystemLookup: sysquery.LookupHost, LookupTimeout: LookupTimeout, ConnectTimeout: ConnectTimeout}
}

// LookupError means that a host name could not be resolved.
type LookupError struct {
	Host          string
	TimedOutAfter time.Duration // time spent waiting, or 0 if the lookup did not time out
	Err           error
}

// Error returns a message that distinguishes an unknown name from unresponsive name servers.
func (e *LookupError) Error() string {
	if e.TimedOutAfter > 0 {
		return fmt.Sprintf("the name %s was not found in %s: no name server answered", e.Host, FormatSeconds(e.TimedOutAfter))
	}
	cause := e.Err.Error()
	if dnsErr, ok := errors.AsType[*net.DNSError](e.Err); ok {
		cause = dnsErr.Err
	}
	return fmt.Sprintf("the name %s was not found: %s", e.Host, cause)
}

// Unwrap returns the resolver's error.
func (e *LookupError) Unwrap() error { return e.Err }

// FormatSeconds formats d in seconds for error messages, for example "30 s".
func FormatSeconds(d time.Duration) string {
	if d > time.Second {
		d = d.Round(time.Second)
	}
	return fmt.Sprintf("%.3g s", d.Seconds())
}

// DialContext connects to address, which has the format host:port. The name lookup does not count
// against the connect timeout.
func (d *Dialer) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	addresses, err := d.LookupHost(ctx, host)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, d.ConnectTimeout)
	defer cancel()
	dialer := &net.Dialer{KeepAlive: 15 * time.Second}
	return FirstSuccess(ctx, addresses, FallbackDelay, func(ctx context.Context, ip netip.Addr) (net.Conn, error) {
		return dialer.DialContext(ctx, network, net.JoinHostPort(ip.String(), port))
	})
}

// LookupHost returns the IP addresses of host. Go's resolver supports only /etc/hosts and DNS, so
// LookupHost falls back to the system's name service, which has more modules. All errors are of
// type [*LookupError].
func (d *Dialer) LookupHost(ctx context.Context, host string) ([]netip.Addr, error) {
	if ip, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{ip}, nil
	}
	start := time.Now()
	lookupCtx, cancel := context.WithTimeout(ctx, d.LookupTimeout)
	defer cancel()
	addrs, err := d.Resolver.LookupNetIP(lookupCtx, "ip", host)
	if err == nil {
		return addrs, nil
	}
	if systemAddrs, systemErr := d.SystemLookup(ctx, host); systemErr == nil {
		return systemAddrs, nil
	}
	lookupErr := &LookupError{Host: host, Err: err}
	if netErr, ok := errors.AsType[net.Error](err); ok && netErr.Timeout() {
		lookupErr.TimedOutAfter = time.Since(start)
	}
	return nil, lookupErr
}
