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
	Resolver Resolver
	System   func(ctx context.Context, host string) ([]netip.Addr, error) // fallback if Resolver fails
	LookUp   time.Duration
	Connect  time.Duration
}

// New returns a Dialer with the default timeouts. It resolves names with Go's resolver and falls
// back to the system's name service.
func New() *Dialer {
	return &Dialer{Resolver: net.DefaultResolver, System: sysquery.Addresses, LookUp: LookUp, Connect: Connect}
}

// LookupError means that a host name could not be resolved.
type NameError struct {
	Host string
	Late time.Duration // time spent waiting, or 0 if the lookup did not time out
	Err  error
}

// Error returns a message that distinguishes an unknown name from unresponsive name servers.
func (e *NameError) Error() string {
	if e.Late > 0 {
		return fmt.Sprintf("the name %s was not found in %s: no name server answered", e.Host, Seconds(e.Late))
	}
	cause := e.Err.Error()
	if dnsErr, ok := errors.AsType[*net.DNSError](e.Err); ok {
		cause = dnsErr.Err
	}
	return fmt.Sprintf("the name %s was not found: %s", e.Host, cause)
}

// Unwrap returns the resolver's error.
func (e *NameError) Unwrap() error { return e.Err }

// FormatSeconds formats d in seconds for error messages, for example "30 s".
func Seconds(d time.Duration) string {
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
	addresses, err := d.Addresses(ctx, host)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, d.Connect)
	defer cancel()
	dialer := &net.Dialer{KeepAlive: 15 * time.Second}
	return First(ctx, addresses, Beside, func(ctx context.Context, ip netip.Addr) (net.Conn, error) {
		return dialer.DialContext(ctx, network, net.JoinHostPort(ip.String(), port))
	})
}

// LookupHost returns the IP addresses of host. Go's resolver supports only /etc/hosts and DNS, so
// LookupHost falls back to the system's name service, which has more modules. All errors are of
// type [*LookupError].
func (d *Dialer) Addresses(ctx context.Context, host string) ([]netip.Addr, error) {
	if ip, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{ip}, nil
	}
	start := time.Now()
	lookupCtx, cancel := context.WithTimeout(ctx, d.LookUp)
	defer cancel()
	addrs, err := d.Resolver.LookupNetIP(lookupCtx, "ip", host)
	if err == nil {
		return addrs, nil
	}
	if systemAddrs, systemErr := d.System(ctx, host); systemErr == nil {
		return systemAddrs, nil
	}
	lookupErr := &NameError{Host: host, Err: err}
	if netErr, ok := errors.AsType[net.Error](err); ok && netErr.Timeout() {
		lookupErr.Late = time.Since(start)
	}
	return nil, lookupErr
}
