// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"slices"
	"strings"
)

// The modes of a verifier.
const (
	ModePull = "pull"
	ModePush = "push"
)

// ErrContradicts means that a setting of the administrator does not fit the fleet.
var ErrContradicts = errors.New("contradicts fleet.toml")

// Stock values of Keylime's packages.
const (
	stockIP          = "127.0.0.1"
	stockVerifierURL = "https://localhost:8881"
)

// Attestation describes how the components of a fleet reach each other. Addresses are IP addresses or
// DNS names. The zero value configures nothing.
type Attestation struct {
	Registrar string // address of the registrar
	Verifier  string // address of the verifier
	Address   string // at which the verifier reaches this host's pull agent
	Mode      string // of the verifier: ModePull or ModePush
}

// Covers reports whether a has settings for a profile.
func (a Attestation) Covers(profile string) bool { return len(a.rules(profile, nil)) > 0 }

// Settings returns the lines that a adds to a component's drop-in. local lists the profiles on this host.
//
// It replaces only Keylime's stock values. Other values are the administrator's: it leaves them alone,
// and returns a finding for each that contradicts a. Stops is set if the value defeats attestation.
func (a Attestation) Settings(root string, p Profile, environment, localProfiles []string) ([]Setting, []Finding, error) {
	rules := a.rules(p.Name, localProfiles)
	if len(rules) == 0 {
		return nil, nil, nil
	}
	existing, sources, err := p.loadWithoutDropIn(root, environment)
	if err != nil {
		return nil, nil, err
	}
	var settings []Setting
	var findings []Finding
	for _, r := range rules {
		value := existing.Get(r.key, "")
		isStock := value == "" || value == r.stock
		if isStock && !sources.overridesDropIn(r.key, DropIn{Profile: p}.path(root)) {
			settings = append(settings, Setting{r.key, r.value})
			continue
		}
		if value == "" || value == r.value || r.check == nil {
			continue
		}
		if effect, certain := r.check(value); effect != "" {
			hint := fmt.Sprintf("remove the setting there, or change it to %s", r.value)
			findings = append(findings, newFinding(certain, hint, sources[r.key], r.key, fmt.Errorf("%q %w: %s", value, ErrContradicts, effect)))
		}
	}
	return settings, findings, nil
}

// A rule is one setting that attestation needs.
type rule struct {
	key, value string
	stock      string // the value that Keylime ships
	// check describes the effect of another value, and whether that effect is certain. It returns "" for
	// a value that works. A nil check accepts every value.
	check func(value string) (effect string, certain bool)
}

func (a Attestation) rules(profile string, localProfiles []string) (rules []rule) {
	registrarIsLocal, verifierIsLocal := slices.Contains(localProfiles, Registrar), slices.Contains(localProfiles, Verifier)
	registrar := connectRule("registrar", a.Registrar, registrarIsLocal)
	switch {
	case profile == Registrar && a.Registrar != "":
		return []rule{listenRule(a.Registrar)}
	case profile == Verifier && a.Verifier != "":
		rules = append(rules, listenRule(a.Verifier))
		if a.Mode != "" {
			rules = append(rules, modeRule(a.Mode))
		}
	case profile == Agent && a.Address != "" && a.Registrar != "":
		return []rule{registrar, listenRule(a.Address), {key: "contact_ip", value: a.Address, stock: stockIP}}
	case profile == PushAgent && a.Verifier != "" && a.Registrar != "":
		return []rule{
			registrar, verifierURLRule(a.Verifier),
			// Keylime 7.14's template leaves these empty. That overrides the agent's defaults, and it then never attests.
			{key: "certification_keys_server_identifier", value: "ak"}, {key: "uefi_logs_evidence_version", value: "2.1"},
		}
	case profile == Tenant: // the stock address reaches a local server, unless that listens on IPv6 only
		if a.Verifier != "" && (!verifierIsLocal || isIPv6(a.Verifier)) {
			rules = append(rules, connectRule("verifier", a.Verifier, verifierIsLocal))
		}
		if a.Registrar != "" && (!registrarIsLocal || isIPv6(a.Registrar)) {
			rules = append(rules, registrar)
		}
	}
	return rules
}

// listenRule makes a service listen on all addresses of the family in which it is reached. Keylime's
// servers take one address, and do not accept IPv4 connections on an IPv6 socket.
func listenRule(address string) rule {
	wildcard := "0.0.0.0"
	if isIPv6(address) {
		wildcard = "::"
	}
	return rule{key: "ip", value: wildcard, stock: stockIP, check: func(value string) (string, bool) {
		if IsLoopback(value) && !IsLoopback(address) || value == "0.0.0.0" && isIPv6(address) {
			return "other hosts cannot reach the service at " + address, true
		}
		return "", false
	}}
}

func connectRule(server, address string, isLocal bool) rule {
	return rule{key: server + "_ip", value: address, stock: stockIP, check: func(value string) (string, bool) {
		return checkServer(server, address, value, isLocal)
	}}
}

func verifierURLRule(address string) rule {
	verifier, _ := Find(Verifier)
	host := address
	if isIPv6(address) {
		host = "[" + address + "]"
	}
	value := fmt.Sprintf("https://%s:%d", host, verifier.Port)
	return rule{key: "verifier_url", value: value, stock: stockVerifierURL, check: func(value string) (string, bool) {
		parsed, err := url.Parse(value)
		if err != nil || parsed.Hostname() == "" {
			return "it is not a URL", true
		}
		return checkServer("verifier", address, parsed.Hostname(), false)
	}}
}

func modeRule(mode string) rule {
	return rule{key: "mode", value: mode, stock: ModePull, check: func(string) (string, bool) {
		return "the fleet's agents need a verifier in " + mode + " mode", true
	}}
}

// checkServer compares a configured server with the fleet's. A DNS name may be an alias, and a server
// may have several IP addresses, so only a loopback address is certainly wrong.
func checkServer(server, address, configured string, isLocal bool) (effect string, certain bool) {
	effect = "the " + server + " is at " + address
	if IsLoopback(configured) {
		if isLocal || IsLoopback(address) {
			return "", false
		}
		return effect, true
	}
	want, got := parseIP(address), parseIP(configured)
	if want.IsValid() && got.IsValid() && want != got {
		return effect, false
	}
	return "", false
}

// IsLoopback reports whether an address in Keylime's configuration means this host.
func IsLoopback(address string) bool { return address == "localhost" || parseIP(address).IsLoopback() }

func isIPv6(address string) bool { return parseIP(address).Is6() }

// parseIP returns the zero address for a DNS name. Keylime allows brackets around IPv6 addresses.
func parseIP(address string) netip.Addr {
	ip, err := netip.ParseAddr(strings.Trim(address, "[]"))
	if err != nil {
		return netip.Addr{}
	}
	return ip
}
