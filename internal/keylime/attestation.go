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

// The attestation modes of a verifier.
const (
	ModePull = "pull"
	ModePush = "push"
)

// ErrContradicts means that a setting made by the operator conflicts with fleet.toml.
var ErrContradicts = errors.New("contradicts fleet.toml")

// The default values that Keylime's packages ship with.
const (
	stockIP          = "127.0.0.1"
	stockVerifierURL = "https://localhost:8881"
)

// maxContactLength is the size of the registrar's column for contact_ip. PostgreSQL and MariaDB
// reject a registration with a longer value. Attestation works without contact_ip, because the
// verifier gets the address from fleet.toml.
const maxContactLength = 15

// Attestation describes how the components of a fleet reach each other. Addresses are IP addresses or
// DNS names. The zero value configures nothing.
type Attestation struct {
	Registrar string // address of the registrar
	Verifier  string // address of the verifier
	Address   string // address at which the verifier reaches this host's pull agent
	Mode      string // the verifier's mode: ModePull or ModePush
}

// Covers reports whether this configuration adds any settings for the given profile.
func (a Attestation) Covers(profile string) bool { return len(a.rules(profile, nil)) > 0 }

// Settings returns the attestation settings to add to a component's drop-in. localProfiles lists
// the profiles on this host.
//
// It overrides only Keylime's default values, which include everything in [VendorDir], and never a
// value that the operator chose. If such a value conflicts with fleet.toml, Settings returns a
// finding. The finding has Stops set if the conflict prevents attestation.
func (a Attestation) Settings(root string, p Profile, environment, localProfiles []string) ([]Setting, []Finding, error) {
	rules := a.rules(p.Name, localProfiles)
	if p.Name == Tenant {
		boundRules, err := a.boundServerRules(root, localProfiles)
		if err != nil {
			return nil, nil, err
		}
		rules = append(rules, boundRules...)
	}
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
		isStock := value == "" || value == r.stock || sources.isFromVendor(r.key, root)
		if isStock && !sources.overridesDropIn(r.key, DropIn{Profile: p}.path(root)) {
			settings = append(settings, Setting{r.key, r.value})
			continue
		}
		if p.hasUnknownValue(r.key, environment) {
			continue // value comes from a file, which the variable overrides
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
	stock      string // the default value that Keylime ships with
	// check validates a value that the operator chose. It returns a description of the problem, or
	// "" if the value works. certain is true if the value definitely breaks attestation. A nil
	// check accepts every value.
	check func(value string) (effect string, certain bool)
}

func (a Attestation) rules(profile string, localProfiles []string) (rules []rule) {
	registrarIsLocal := slices.Contains(localProfiles, Registrar)
	verifierIsLocal := slices.Contains(localProfiles, Verifier)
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
		rules = append(rules, registrar, listenRule(a.Address))
		if len(a.Address) <= maxContactLength {
			rules = append(rules, rule{key: "contact_ip", value: a.Address, stock: stockIP})
		}
	case profile == PushAgent && a.Verifier != "" && a.Registrar != "":
		return []rule{
			registrar, verifierURLRule(a.Verifier),
			// Keylime 7.14's configuration template sets these keys to empty values. The empty
			// values override the agent's defaults, and prevent it from ever attesting.
			{key: "certification_keys_server_identifier", value: "ak"}, {key: "uefi_logs_evidence_version", value: "2.1"},
		}
	case profile == Tenant:
		// The stock address already reaches a local server, unless the server listens only on IPv6.
		if a.Verifier != "" && (!verifierIsLocal || isIPv6(a.Verifier)) {
			rules = append(rules, connectRule("verifier", a.Verifier, verifierIsLocal))
		}
		if a.Registrar != "" && (!registrarIsLocal || isIPv6(a.Registrar)) {
			rules = append(rules, registrar)
		}
	}
	return rules
}

// boundServerRules points the tenant at each local server that the operator has bound to a single
// address, because the tenant's stock address does not reach such a server.
func (a Attestation) boundServerRules(root string, localProfiles []string) (rules []rule, err error) {
	addresses := map[string]string{Verifier: a.Verifier, Registrar: a.Registrar}
	for _, server := range Profiles() {
		address := addresses[server.Name]
		if address == "" || isIPv6(address) || !slices.Contains(localProfiles, server.Name) {
			continue // Attestation.rules covers remote and IPv6 servers
		}
		settings, _, err := server.loadWithoutDropIn(root, nil)
		if err != nil {
			return nil, err
		}
		// A server with a comment in this value still runs if a variable overrides the value.
		bound := strings.Trim(withoutComment(settings["ip"]), `"'`)
		if bound != "" && !IsLoopback(bound) && !parseIP(bound).IsUnspecified() {
			rules = append(rules, connectRule(server.Component, bound, true))
		}
	}
	return rules, nil
}

// listenRule makes a service listen on the wildcard address of the same family as address.
// Keylime's servers bind to a single address, and do not accept IPv4 connections on an IPv6 socket.
func listenRule(address string) rule {
	wildcard := "0.0.0.0"
	if isIPv6(address) {
		wildcard = "::"
	}
	return rule{key: "ip", value: wildcard, stock: stockIP, check: func(value string) (string, bool) {
		if (IsLoopback(value) && !IsLoopback(address)) || (value == "0.0.0.0" && isIPv6(address)) {
			return "other hosts cannot reach the service at " + address, true
		}
		return "", false
	}}
}

func connectRule(server, address string, isLocal bool) rule {
	return rule{key: server + "_ip", value: address, stock: stockIP, check: func(value string) (string, bool) {
		return checkServerAddress(server, address, value, isLocal)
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
		return checkServerAddress("verifier", address, parsed.Hostname(), false)
	}}
}

func modeRule(mode string) rule {
	return rule{key: "mode", value: mode, stock: ModePull, check: func(string) (string, bool) {
		return "the fleet's agents need a verifier in " + mode + " mode", true
	}}
}

// checkServerAddress compares a configured server address with the address in fleet.toml. A DNS name may
// be an alias, and a server may have several IP addresses, so only a loopback address is certainly
// wrong.
func checkServerAddress(server, address, configured string, isLocal bool) (effect string, certain bool) {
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

// IsLoopback reports whether an address in Keylime's configuration is "localhost" or a loopback IP
// address.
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
