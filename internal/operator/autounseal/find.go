// SPDX-License-Identifier: Apache-2.0

package autounseal

import (
	"cmp"
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/dial"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/internal/util/safefs"
)

const wrongMachineHint = "run this command on the OpenBao server, with BAO_ADDR set to that node's own address"

// findListener finds the listener of the OpenBao on this machine, and returns it with its seal
// status.
func findListener(ctx context.Context, bao *openbao.Client, unit unitOwner, sealed bool) (l listener, s sealStatus, err error) {
	server, err := url.Parse(bao.Address)
	if err != nil || server.Scheme != "https" {
		return l, s, errhint.Errorf("set BAO_ADDR to an HTTPS address, such as https://bao.example.test:8200", "key shares are only sent over TLS, which %s does not use", bao.Address)
	}
	l = listener{Name: cmp.Or(openbao.ServerName(), server.Hostname()), CA: listenerCAs(bao), owner: unit}
	if err := bao.Err(); err != nil {
		return l, s, err
	}
	addresses, err := candidateAddresses(ctx, server, sealed)
	if err != nil {
		return l, s, err
	}
	return l.firstRespondingAddress(ctx, addresses)
}

// candidateAddresses returns the addresses of this machine on which OpenBao may listen. It prefers those of OpenBao's
// configuration. A sealed OpenBao does not serve that, and a cluster may serve another node's, so the fallback is server.
func candidateAddresses(ctx context.Context, server *url.URL, sealed bool) ([]string, error) {
	port := cmp.Or(server.Port(), "443")
	if !sealed {
		configured, err := configuredTLSAddresses(openbao.Connect(ctx).WithNamespace(""), port)
		if err != nil {
			return nil, err
		}
		if local := localAddresses(ctx, configured...); len(local) > 0 {
			return local, nil
		}
	}
	return localAddresses(ctx, net.JoinHostPort(server.Hostname(), port)), nil
}

// firstRespondingAddress tries each address in order, and returns a copy of l with the first address that
// returns a seal status.
func (l listener) firstRespondingAddress(ctx context.Context, addresses []string) (listener, sealStatus, error) {
	if len(addresses) == 0 {
		return l, sealStatus{}, errhint.Errorf(wrongMachineHint, "the OpenBao at BAO_ADDR runs on another machine")
	}
	var firstErr error
	for _, address := range addresses {
		l.Address = address
		s, err := l.fetchStatus(ctx)
		if err == nil {
			return l, s, nil
		}
		firstErr = cmp.Or(firstErr, err)
	}
	return l, sealStatus{}, &errhint.Error{Hint: cmp.Or(errhint.Of(firstErr), wrongMachineHint), Err: firstErr}
}

// configuredTLSAddresses returns the addresses of OpenBao's TCP listeners that use TLS. Addresses
// with the given port come first.
func configuredTLSAddresses(bao *openbao.Client, port string) (addresses []string, err error) {
	type entry struct {
		Type   string
		Config map[string]any
	}
	for _, l := range openbao.Get[struct{ Listeners []entry }](bao, "sys/config/state/sanitized").Listeners {
		if disabled, _ := strconv.ParseBool(fmt.Sprint(l.Config["tls_disable"])); disabled || l.Type != "tcp" {
			continue
		}
		address, _ := l.Config["address"].(string)
		address = cmp.Or(address, "127.0.0.1:8200") // OpenBao's default
		if _, p, _ := net.SplitHostPort(address); p == port {
			addresses = slices.Insert(addresses, 0, address)
		} else {
			addresses = append(addresses, address)
		}
	}
	if len(addresses) == 0 {
		bao.Failf("give a listener a certificate, and remove its tls_disable setting", "OpenBao has no listener with TLS, and key shares are only sent to a verified server")
	}
	return addresses, bao.Err()
}

// localAddresses resolves each HOST:PORT and returns the results that belong to this machine. A
// wildcard address yields the IPv4 and IPv6 loopback addresses.
func localAddresses(ctx context.Context, addresses ...string) (local []string) {
	for _, address := range addresses {
		host, port, _ := net.SplitHostPort(address)
		if _, err := strconv.ParseUint(port, 10, 16); err != nil {
			continue
		}
		ips, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", cmp.Or(host, "0.0.0.0"))
		for _, ip := range ips {
			ip = ip.Unmap()
			if ip.IsUnspecified() {
				local = append(local, net.JoinHostPort("127.0.0.1", port), net.JoinHostPort("::1", port))
				break
			}
			if dial.IsLocal(ip) {
				local = append(local, net.JoinHostPort(ip.String(), port))
			}
		}
	}
	return local
}

// listenerCAs returns the PEM bundle for verifying the listener. It contains the CA that the
// listener currently chains to, and every CA in BAO_CACERT, which may include the next CA.
func listenerCAs(bao *openbao.Client) (bundle string) {
	var certs [][]byte
	for _, chain := range bao.VerifiedChains() {
		certs = append(certs, chain[len(chain)-1].Raw)
	}
	if path := api.ReadBaoVariable(api.EnvVaultCACert); path != "" {
		content, err := safefs.ReadFile(path, maxFileSize/2)
		if err == nil {
			fromFile, _ := pemutil.DecodeCertificates(content)
			certs = append(certs, fromFile...)
		} else if !errors.Is(err, safefs.ErrTooLarge) { // skip a bundle that would not fit in the shares file
			bao.WithErrorPrefix("read BAO_CACERT").Fail(err)
		}
	}
	seen := map[string]bool{}
	for _, der := range certs {
		if !seen[string(der)] {
			seen[string(der)] = true
			bundle += string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
		}
	}
	return bundle
}

// validate returns an error if OpenBao cannot be unsealed with stored key shares.
func (s sealStatus) validate() error {
	switch {
	case !s.Initialized:
		return errhint.Errorf(openbao.UninitializedHint, "OpenBao is not initialized")
	case strings.HasPrefix(s.Storage, "inmem"):
		return errors.New("OpenBao keeps its data in memory (storage inmem), and loses it at every restart")
	case s.Threshold < 1 || s.Threshold > 255:
		return fmt.Errorf("OpenBao asks for %d key shares, expected 1 to 255", s.Threshold)
	}
	return nil
}
