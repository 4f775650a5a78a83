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

// Resolver is the part of [net.Resolver] that finds addresses.
type Resolver interface {
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
}

// Dialer connects by TCP.
type Dialer struct {
	Resolver Resolver
	System   func(ctx context.Context, host string) ([]netip.Addr, error) // is asked for what Resolver does not find
	LookUp   time.Duration
	Connect  time.Duration
}

// New returns a dialer with the limits of this package, which asks this machine for names.
func New() *Dialer {
	return &Dialer{Resolver: net.DefaultResolver, System: sysquery.Addresses, LookUp: LookUp, Connect: Connect}
}

// NameError is a name without an address.
type NameError struct {
	Host string
	Late time.Duration // how long the name servers were waited for; 0: they know no such name
	Err  error
}

// Error says whether the name is unknown or the name servers do not answer.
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

// Seconds is a duration as messages have it.
func Seconds(d time.Duration) string {
	if d > time.Second {
		d = d.Round(time.Second)
	}
	return fmt.Sprintf("%.3g s", d.Seconds())
}

// DialContext connects to host:port. The look-up of the name has its own time.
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

// Addresses looks a name up. Go's resolver knows /etc/hosts and DNS; the name service of the
// system has more modules. A failure is a [*NameError].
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
