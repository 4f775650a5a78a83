// SPDX-License-Identifier: Apache-2.0

package takeover_test

import (
	"slices"
	"strings"
	"testing"
)

// A scenario is what omen-agent finds where it takes over a certificate. Each field is one
// value of its dimension in dimensions.
type scenario struct {
	server       string
	initialState string // what it serves: see there
	reloadMethod string // how it gets to a new certificate
	runsAs       string // that the server runs as when it reads its key
	keyOwner     string // of the key file
	dirKind      string // what is special about the folder or the key
	startSpeed   string
	keyStorage   string // of agent.toml
}

// dimensions has all values of each field, in the order of the fields.
var dimensions = [][]string{
	{"nginx", "apache", "haproxy", "postgresql", "mosquitto", "own"},
	{
		"plain",    // no TLS yet
		"rsa",      // a certificate made by hand
		"ec",       // the same, elliptic
		"rsa-only", // RSA, and its list of ciphers is for RSA keys only
		"agent",    // another agent's, elliptic, in files of other names
		"ours",     // one of omen-agent's
		"stopped",  // it is set up with RSA, and does not run
	},
	{"reload", "restart", "itself", "script"},
	{"root", "becomes", "user"}, // becomes: it starts as root and changes before it reads the key
	{"root", "account", "group"},
	{"folder", "acl", "setgid", "link", "mount"},
	{"quick", "slow"}, // slow: it listens 100 s after its start
	{"sealed", "file"},
}

func (s scenario) values() []string {
	return []string{s.server, s.initialState, s.reloadMethod, s.runsAs, s.keyOwner, s.dirKind, s.startSpeed, s.keyStorage}
}

func scenarioFromValues(v []string) scenario {
	return scenario{v[0], v[1], v[2], v[3], v[4], v[5], v[6], v[7]}
}

func (s scenario) String() string { return strings.Join(s.values(), ",") }

// isRealistic reports that people can have this: such a server works before the agent comes.
func (s scenario) isRealistic() bool {
	accounts := map[string]string{
		"nginx": "root user", "apache": "root", "haproxy": "root user", "postgresql": "user", "mosquitto": "becomes user", "own": "root becomes user",
	}
	defaultOwner := "account"
	if s.runsAs == "root" {
		defaultOwner = "root"
	}
	switch {
	case !slices.Contains(strings.Fields(accounts[s.server]), s.runsAs):
		return false
	case (s.reloadMethod == "itself" || s.startSpeed == "slow") && s.server != "own":
		return false
	case s.keyOwner == "root" && s.runsAs != "root": // it could not read its key
		return false
	case (s.initialState == "plain" || s.initialState == "ours") && s.keyOwner != defaultOwner: // there is no key, or agent.toml says whose it is
		return false
	case s.initialState == "plain" && s.dirKind == "acl":
		return false
	case s.server == "mosquitto" && s.initialState == "rsa-only": // its list does not keep it from TLS 1.3
		return false
	case s.server == "postgresql" && s.dirKind == "acl" && s.keyOwner == "account": // it refuses a key that others may read
		return false
	}
	return true
}

// incompatibility says why the server cannot use a certificate of ours; "" where it can.
func (s scenario) incompatibility() string {
	if s.initialState == "rsa-only" {
		return "its ciphers are for RSA keys, and keys of omen-agent are elliptic"
	}
	return ""
}

// allScenarios are the situations that exist.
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

// A valuePair is two values of two dimensions.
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

// pairwiseScenarios chooses few situations in which each pair of values that exists occurs: always
// the one next with the most pairs that are missing.
func pairwiseScenarios() (chosen []scenario) {
	candidates, missing := allScenarios(), map[valuePair]bool{}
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

// TestScenariosCoverEveryValue: each value occurs, and there are as many situations as can be played.
func TestScenariosCoverEveryValue(t *testing.T) {
	chosen := pairwiseScenarios()
	if len(chosen) < 40 || len(chosen) > 55 {
		t.Errorf("%d situations", len(chosen))
	}
	for i, values := range dimensions {
		for _, value := range values {
			if !slices.ContainsFunc(chosen, func(s scenario) bool { return s.values()[i] == value }) {
				t.Errorf("no situation has %s", value)
			}
		}
	}
	for _, s := range quickScenarios {
		if !s.isRealistic() {
			t.Errorf("%s does not exist", s)
		}
	}
}
