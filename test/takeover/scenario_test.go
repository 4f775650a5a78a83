// SPDX-License-Identifier: Apache-2.0

package takeover_test

import (
	"slices"
	"strings"
	"testing"
)

// A scenario describes the existing setup in which omen-agent takes over a certificate. Each field
// holds one value from the corresponding row of dimensions.
type scenario struct {
	server       string
	initialState string // certificate and state of the server before the takeover
	reloadMethod string // how the server loads a new certificate
	runsAs       string // user that the server runs as when it reads its key
	keyOwner     string // owner of the key file
	dirKind      string // special property of the directory or key file
	startSpeed   string
	keyStorage   string // value of the key setting in agent.toml
}

// dimensions lists the possible values of each field of scenario, in field order.
var dimensions = [][]string{
	{"nginx", "apache", "haproxy", "postgresql", "mosquitto", "python"},
	{
		"plain",      // no TLS yet
		"rsa",        // a manually installed RSA certificate
		"ec",         // a manually installed ECDSA certificate
		"rsa-only",   // an RSA certificate, and only RSA ciphers are enabled
		"other-tool", // another tool's ECDSA certificate, with different file names
		"omen",       // a certificate that omen-agent installed
		"stopped",    // an RSA certificate, and the server is not running
	},
	{"reload", "restart", "watches", "script"},
	{"root", "drops-root", "user"}, // "drops-root" drops root privileges before it reads the key
	{"root", "account", "group"},
	{"dir", "acl", "setgid", "symlink", "mount"},
	{"quick", "slow"}, // "slow" listens 100 s after it starts
	{"sealed", "file"},
}

func (s scenario) values() []string {
	return []string{s.server, s.initialState, s.reloadMethod, s.runsAs, s.keyOwner, s.dirKind, s.startSpeed, s.keyStorage}
}

func scenarioFromValues(v []string) scenario {
	return scenario{v[0], v[1], v[2], v[3], v[4], v[5], v[6], v[7]}
}

func (s scenario) String() string { return strings.Join(s.values(), ",") }

// isRealistic reports whether the scenario can occur in practice, meaning that the server works
// before the takeover.
func (s scenario) isRealistic() bool {
	accounts := map[string]string{
		"nginx": "root user", "apache": "root", "haproxy": "root user", "postgresql": "user", "mosquitto": "drops-root user", "python": "root drops-root user",
	}
	defaultOwner := "account"
	if s.runsAs == "root" {
		defaultOwner = "root"
	}
	switch {
	case !slices.Contains(strings.Fields(accounts[s.server]), s.runsAs):
		return false
	case (s.reloadMethod == "watches" || s.startSpeed == "slow") && s.server != "python":
		return false
	case s.keyOwner == "root" && s.runsAs != "root": // such a server could not read its key
		return false
	// In these initial states, either no key exists yet or agent.toml sets the key's owner.
	case (s.initialState == "plain" || s.initialState == "omen") && s.keyOwner != defaultOwner:
		return false
	case s.initialState == "plain" && s.dirKind == "acl":
		return false
	case s.server == "mosquitto" && s.initialState == "rsa-only": // Mosquitto's cipher list does not disable TLS 1.3
		return false
	case s.server == "postgresql" && s.dirKind == "acl" && s.keyOwner == "account": // PostgreSQL rejects a key that other users can read
		return false
	}
	return true
}

// incompatibility returns the reason why the server cannot use a certificate from omen-agent, or ""
// if it can.
func (s scenario) incompatibility() string {
	if s.initialState == "rsa-only" {
		return "its ciphers are for RSA keys, and keys of omen-agent are elliptic"
	}
	return ""
}

// allScenarios returns all realistic combinations of the values in dimensions.
func allScenarios() (scenarios []scenario) {
	values := make([]string, len(dimensions))
	var choose func(i int)
	choose = func(i int) {
		if i == len(dimensions) {
			if s := scenarioFromValues(values); s.isRealistic() {
				scenarios = append(scenarios, s)
			}
			return
		}
		for _, value := range dimensions[i] {
			values[i] = value
			choose(i + 1)
		}
	}
	choose(0)
	return scenarios
}

// A valuePair is a combination of one value from each of two dimensions.
type valuePair struct {
	firstDimension, secondDimension int
	firstValue, secondValue         string
}

func (s scenario) pairs() (pairs []valuePair) {
	values := s.values()
	for i := range values {
		for j := i + 1; j < len(values); j++ {
			pairs = append(pairs, valuePair{i, j, values[i], values[j]})
		}
	}
	return pairs
}

// pairwiseScenarios returns a small set of scenarios that covers every realistic valuePair. It
// greedily picks the scenario that covers the most missing pairs.
func pairwiseScenarios() (chosen []scenario) {
	candidates := allScenarios()
	missing := map[valuePair]bool{}
	pairs := make([][]valuePair, len(candidates))
	for i, s := range candidates {
		pairs[i] = s.pairs()
		for _, pair := range pairs[i] {
			missing[pair] = true
		}
	}
	for len(missing) > 0 {
		best, maxMissing := 0, 0
		for i := range candidates {
			pairs[i] = slices.DeleteFunc(pairs[i], func(pair valuePair) bool { return !missing[pair] })
			if len(pairs[i]) > maxMissing {
				best, maxMissing = i, len(pairs[i])
			}
		}
		for _, pair := range pairs[best] {
			delete(missing, pair)
		}
		chosen = append(chosen, candidates[best])
	}
	return chosen
}

// TestScenariosCoverEveryValue checks that each value occurs in pairwiseScenarios, and that there
// are few enough scenarios to run them all.
func TestScenariosCoverEveryValue(t *testing.T) {
	chosen := pairwiseScenarios()
	if len(chosen) < 40 || len(chosen) > 55 {
		t.Errorf("got %d scenarios, want 40 to 55", len(chosen))
	}
	for i, values := range dimensions {
		for _, value := range values {
			if !slices.ContainsFunc(chosen, func(s scenario) bool { return s.values()[i] == value }) {
				t.Errorf("no scenario has the value %s", value)
			}
		}
	}
	for _, s := range quickScenarios {
		if !s.isRealistic() {
			t.Errorf("scenario %s is not realistic", s)
		}
	}
}
